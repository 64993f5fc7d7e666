package waypoint_test

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	tlsinspectorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/tls_inspector/v3"
	networkrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
)

// inspectTLS adds a tls_inspector, as istiod does when a service has a TLS port.
func withTLSInspector(l *listenerv3.Listener) {
	a, _ := anypb.New(&tlsinspectorv3.TlsInspector{}) // an empty message
	l.ListenerFilters = append(l.ListenerFilters, &listenerv3.ListenerFilter{
		Name: "tls", ConfigType: &listenerv3.ListenerFilter_TypedConfig{TypedConfig: a},
	})
}

// denyName puts a DENY by connection.sni before the chains for TCP.
func denySNI(t *testing.T, name string) func(*listenerv3.Listener) {
	a, err := anypb.New(&networkrbacv3.RBAC{StatPrefix: "tcp.",
		Rules: &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: map[string]*rbacv3.Policy{"name": {
			Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_RequestedServerName{
				RequestedServerName: &matcherv3.StringMatcher{
					MatchPattern: &matcherv3.StringMatcher_Exact{Exact: name},
				}}}},
			Principals: []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}},
		}}}})
	testutil.NoError(t, err)
	return func(l *listenerv3.Listener) {
		for _, c := range l.GetFilterChains() {
			if strings.Contains(c.GetName(), "|tcp|") {
				c.Filters = append([]*listenerv3.Filter{
					{Name: "deny", ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: a}},
				}, c.GetFilters()...)
			}
		}
	}
}

func withListenerFiltersTimeout(d time.Duration, continueOnTimeout bool) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		l.ListenerFiltersTimeout, l.ContinueOnListenerFiltersTimeout = durationpb.New(d), continueOnTimeout
	}
}

// heard is what a client's connection would carry, without a server.
type recordingConn struct {
	net.Conn
	written strings.Builder
}

func (h *recordingConn) Write(p []byte) (int, error)      { return h.written.Write(p) }
func (h *recordingConn) Read([]byte) (int, error)         { return 0, io.EOF }
func (h *recordingConn) SetWriteDeadline(time.Time) error { return nil }
func (h *recordingConn) Close() error                     { return nil }

// helloFor is what a TLS client says first; a line follows, so that greeter answers.
func clientHelloFor(name string) string {
	h := &recordingConn{}
	_ = tls.Client(h, &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12}).Handshake() // it ends for want of an answer
	return h.written.String() + "\n"
}

const sniffedTCPCluster, declaredTCPCluster = "inbound-vip|7000|tcp|helloworld.default.svc.cluster.local",
	"inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"

// greeted opens a tunnel to greeter and returns what it says first: "" if it never does.
func readGreeting(t *testing.T, c *hboneClient, to string) (net.Conn, *bufio.Reader, string) {
	t.Helper()
	conn, err := c.openTunnel(to)
	if err != nil { // reset so soon after the 200 that it was not seen
		return nil, nil, ""
	}
	r := bufio.NewReader(conn)
	line, _ := r.ReadString('\n') // a reset
	return conn, r, line
}

// The name in a hello is there for policy before anything is dialled; where only the log wants it, a server that speaks first does not wait for it.
func TestSNIPolicyInsideTunnel(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	logged := editTCPProxy(func(p *tcpv3.TcpProxy) {
		p.AccessLog = []*accesslogv3.AccessLog{fileAccessLog(t, log, "%REQUESTED_SERVER_NAME%\n")}
	})
	m := newSampleMesh(t, withoutPolicy, withTLSInspector, logged)
	m.startHBONEPod(podV1, serveGreeter)
	m.setEndpoints(declaredTCPCluster, podV1+":9000")
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	c := m.newClient("sleep")
	sendHello := func(conn net.Conn, r *bufio.Reader, name string) error {
		if _, err := io.WriteString(conn, clientHelloFor(name)); err != nil {
			return err
		}
		_, err := r.ReadString('\n')
		return err
	}
	conn, r, line := readGreeting(t, c, tcpVIP)
	if line != "220 who are you?\n" {
		t.Fatalf("without a policy: %q", line)
	}
	if err := sendHello(conn, r, "Open.example"); err != nil {
		t.Fatal(err)
	}

	// The session is open when a policy comes that concerns its name, and ends; another one would not.
	m.editMainListener(denySNI(t, "open.example"))
	testutil.Eventually(t, "the end of the session", func() error {
		if err := sendHello(conn, r, "x.example"); err == nil {
			return errors.New("it goes on")
		}
		return nil
	})
	for name, passes := range map[string]bool{"open.example": false, "OPEN.example": false, "other.example": true} {
		conn, err := c.openTunnel(tcpVIP)
		testutil.NoError(t, err)
		r := bufio.NewReader(conn)
		if _, err := io.WriteString(conn, clientHelloFor(name)); err != nil {
			t.Fatal(err)
		}
		line, _ := r.ReadString('\n') // a reset
		if passes != (line == "220 who are you?\n") {
			t.Errorf("%s: the server said %q", name, line)
		}
		_ = conn.Close()
	}
	testutil.Eventually(t, "the log", func() error {
		b, err := os.ReadFile(log)
		if got := string(b); err == nil &&
			(strings.Count(got, "open.example\n") != 3 || strings.Count(got, "other.example\n") != 1) {
			err = fmt.Errorf("%q", got)
		}
		return err
	})
}

// A client that says nothing on a port that is inspected: its connection ends with listener_filters_timeout, or goes on as plain TCP with
// continue_on_listener_filters_timeout. A hello that comes after that meets policy all the same.
func TestListenerFiltersTimeout(t *testing.T) {
	m := newSampleMesh(t, withoutPolicy, withListenerFiltersTimeout(200*time.Millisecond, false))
	m.startHBONEPod(podV1, serveGreeter)
	m.setEndpoints(sniffedTCPCluster, podV1+":7000")
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	c := m.newClient("sleep")
	if _, _, line := readGreeting(t, c, sniffedVIP); line != "" {
		t.Errorf("the server was heard: %q", line)
	}
	m.editMainListener(withListenerFiltersTimeout(200*time.Millisecond, true), withTLSInspector,
		denySNI(t, "late.example"))
	for name, passes := range map[string]bool{"late.example": false, "other.example": true, "": true} {
		var conn net.Conn
		var r *bufio.Reader
		testutil.Eventually(t, "a greeting", func() error {
			var line string
			if conn, r, line = readGreeting(t, c, sniffedVIP); line != "220 who are you?\n" {
				return fmt.Errorf("%q", line)
			}
			return nil
		})
		payload := "me\n"
		if name != "" {
			payload = clientHelloFor(name)
		}
		_, err := io.WriteString(conn, payload)
		testutil.NoError(t, err)
		if line, err := r.ReadString('\n'); passes != (err == nil) {
			t.Errorf("a late hello for %q: %q %v", name, line, err)
		}
		_ = conn.Close()
	}
}
