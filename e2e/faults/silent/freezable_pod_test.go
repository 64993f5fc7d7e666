//go:build envoy

package silent

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// A podProcess is a simulated upstream pod. It runs as a separate process, so
// that a test can freeze it with SIGSTOP.
type podProcess struct {
	addr netip.Addr
	cmd  *exec.Cmd
}

// podConfig is the configuration that a pod process reads from its standard
// input.
type podConfig struct {
	Address   string // the HBONE listen address
	Cert, Key []byte // DER-encoded
}

// startPod starts a copy of the test binary that acts as an upstream pod and
// listens on addr.
func startPod(t *testing.T, ut *sidebyside.ProxyUnderTest, addr string) *podProcess {
	t.Helper()
	id := ut.PodTLSConfig().Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(id.PrivateKey)
	testutil.NoError(t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), runAsPodEnvVar+"=1")
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	in, err := cmd.StdinPipe()
	testutil.NoError(t, err)
	out, err := cmd.StdoutPipe()
	testutil.NoError(t, err)
	testutil.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // the process was killed
	})
	testutil.NoError(t,
		json.NewEncoder(in).Encode(podConfig{Address: addr + ":15008", Cert: id.Certificate[0], Key: key}))
	_, err = io.ReadFull(out, make([]byte, 1)) // wait until the pod is listening
	testutil.NoError(t, err)
	return &podProcess{netip.MustParseAddr(addr), cmd}
}

// runPodProcess is the main function of a pod process.
func runPodProcess() error {
	var o podConfig
	if err := json.NewDecoder(os.Stdin).Decode(&o); err != nil {
		return err
	}
	key, err := x509.ParsePKCS8PrivateKey(o.Key)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", o.Address)
	if err != nil {
		return err
	}
	if _, err := os.Stdout.Write([]byte{1}); err != nil {
		return err
	}
	config := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{o.Cert}, PrivateKey: key}},
		MinVersion:   tls.VersionTLS13,
		NextProtos:   []string{"h2"},
		ClientAuth:   tls.RequireAnyClientCert,
	}
	hbonepeer.Serve(tls.NewListener(l, config), func(s *hbonepeer.Stream, _ string) {
		sidebyside.AcceptTunnel(s, serveOKResponses)
	})
	return errors.New("the listener is closed")
}

// serveOKResponses is the pod's application. It responds to every request on c
// with 200.
func serveOKResponses(c *sidebyside.Conn) {
	c.ServeHTTP1(func(*http.Request) bool {
		_, err := io.WriteString(c, "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
		return err == nil
	})
}

// freeze stops the pod's process. The kernel keeps accepting connections and
// data for it.
func (p *podProcess) freeze() error { return p.cmd.Process.Signal(syscall.SIGSTOP) }

func (p *podProcess) thaw() error { return p.cmd.Process.Signal(syscall.SIGCONT) }

// dropPackets makes the kernel drop every packet that the pod sends, including
// resets and acknowledgments, as if its node were down.
func (p *podProcess) dropPackets() error { return netlink.RuleAdd(p.blackholeRule()) }

func (p *podProcess) stopDroppingPackets() error { return netlink.RuleDel(p.blackholeRule()) }

func (p *podProcess) blackholeRule() *netlink.Rule {
	r := netlink.NewRule()
	r.Priority = blackholeRulePriority
	r.Type = unix.RTN_BLACKHOLE
	r.Family = unix.AF_INET
	r.Src = &net.IPNet{IP: p.addr.AsSlice(), Mask: net.CIDRMask(32, 32)}
	return r
}

// These are the priorities of two Linux routing rules: the rule that drops a
// pod's packets, and the rule that looks up local addresses. By default, the
// kernel looks up local addresses first. In the test's network namespace, these
// priorities put the drop rule first.
const blackholeRulePriority, localRulePriority = 5, 10

func deprioritizeLocalRoutingTable() error {
	local := netlink.NewRule()
	local.Priority = localRulePriority
	local.Table = unix.RT_TABLE_LOCAL
	local.Family = unix.AF_INET
	if err := netlink.RuleAdd(local); err != nil {
		return fmt.Errorf("moving the rule for local addresses: %w", err)
	}
	local.Priority = 0
	return netlink.RuleDel(local)
}
