//go:build envoy

package backendload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// resolvConfEnvVar is set in the child process, to the file that replaces
// /etc/resolv.conf.
const resolvConfEnvVar = "GOWAYPOINT_TEST_RESOLV_CONF"

// resolvConf has a search list like that of a pod.
const resolvConf = "nameserver 127.0.0.1\nsearch default.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"

func TestMain(m *testing.M) {
	run := runInNamespaces
	if file := os.Getenv(resolvConfEnvVar); file != "" {
		run = func() error {
			if out, err := exec.Command("ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
				return fmt.Errorf("ip link set lo up: %w: %s", err, out)
			}
			if err := unix.Mount(file, "/etc/resolv.conf", "", unix.MS_BIND, ""); err != nil {
				return fmt.Errorf("replacing /etc/resolv.conf: %w", err)
			}
			if m.Run() != 0 {
				return errors.New("a test failed")
			}
			return nil
		}
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runInNamespaces gets both proxies while the network is available, and then
// runs this test binary again in new namespaces.
func runInNamespaces() error {
	dir, err := os.MkdirTemp("", "backendload-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	envoyBinary, err := envoy.Binary(context.Background())
	if err != nil {
		return err
	}
	waypointBinary, err := proxyproc.WaypointBinary(context.Background(), dir)
	if err != nil {
		return err
	}
	file := filepath.Join(dir, "resolv.conf")
	if err := os.WriteFile(file, []byte(resolvConf), 0o644); err != nil {
		return err
	}
	cmd := exec.Command(os.Args[0], os.Args[1:]...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Env = append(os.Environ(), resolvConfEnvVar+"="+file, envoy.BinaryEnvVar+"="+envoyBinary,
		"WAYPOINT_BINARY="+waypointBinary)
	// With Unshareflags, package syscall also makes all mounts private.
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   unix.CLONE_NEWNET,
		Unshareflags: unix.CLONE_NEWNS,
		Pdeathsig:    syscall.SIGKILL,
	}
	if os.Geteuid() != 0 { // become root in a user namespace
		cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getegid(), Size: 1}}
	}
	return cmd.Run()
}

// A dnsServer resolves the names that were added to it, and counts queries.
type dnsServer struct {
	mu      sync.Mutex
	addrs   map[string]net.IP
	queries map[dnsQuery]bool // a retransmission is the same query
}

type dnsQuery struct {
	name      string
	id, qtype uint16
}

func startDNSServer(t *testing.T) *dnsServer {
	s := &dnsServer{addrs: map[string]net.IP{}, queries: map[dnsQuery]bool{}}
	conn, err := net.ListenPacket("udp", "127.0.0.1:53")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	go func() { _ = (&dns.Server{PacketConn: conn, Handler: s}).ActivateAndServe() }() // ends with conn
	return s
}

func (s *dnsServer) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	question := q.Question[0]
	name := strings.ToLower(question.Name) // c-ares randomizes the case
	s.mu.Lock()
	s.queries[dnsQuery{name, q.Id, question.Qtype}] = true
	ip := s.addrs[name]
	s.mu.Unlock()
	reply := new(dns.Msg).SetReply(q)
	reply.RecursionAvailable = true
	if ip == nil {
		reply.Rcode = dns.RcodeNameError
	} else if question.Qtype == dns.TypeA {
		head := dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 3600}
		reply.Answer = []dns.RR{&dns.A{Hdr: head, A: ip}}
	}
	_ = w.WriteMsg(reply) // the client asks again
}

func (s *dnsServer) add(name, addr string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addrs[name+"."] = net.ParseIP(addr)
}

// count returns the number of queries for name, with any search domain.
func (s *dnsServer) count(name string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for q := range s.queries {
		if strings.HasPrefix(q.name, name+".") {
			n++
		}
	}
	return n
}
