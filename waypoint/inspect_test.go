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
func inspectTLS(l *listenerv3.Listener) {
	a, _ := anypb.New(&tlsinspectorv3.TlsInspector{}) // an empty message
	l.ListenerFilters = append(l.ListenerFilters, &listenerv3.ListenerFilter{Name: "tls", ConfigType: &listenerv3.ListenerFilter_TypedConfig{TypedConfig: a}})
}

// denyName puts a DENY by connection.sni before the chains for TCP.
func denyName(t *testing.T, name string) func(*listenerv3.Listener) {
	a, err := anypb.New(&networkrbacv3.RBAC{StatPrefix: "tcp.", Rules: &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: map[string]*rbacv3.Policy{"name": {
		Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_RequestedServerName{
			RequestedServerName: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: name}}}}},
		Principals: []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}},
	}}}})
	testutil.NoError(t, err)
	return func(l *listenerv3.Listener) {
		for _, c := range l.GetFilterChains() {
			if strings.Contains(c.GetName(), "|tcp|") {
				c.Filters = append([]*listenerv3.Filter{{Name: "deny", ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: a}}}, c.GetFilters()...)
			}
		}
	}
}

func inspectFor(d time.Duration, goOn bool) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		l.ListenerFiltersTimeout, l.ContinueOnListenerFiltersTimeout = durationpb.New(d), goOn
	}
}

// heard is what a client's connection would carry, without a server.
type heard struct {
	net.Conn
	said strings.Builder
}

func (h *heard) Write(p []byte) (int, error)      { return h.said.Write(p) }
func (h *heard) Read([]byte) (int, error)         { return 0, io.EOF }
func (h *heard) SetWriteDeadline(time.Time) error { return nil }
func (h *heard) Close() error                     { return nil }

// helloFor is what a TLS client says first; a line follows, so that greeter answers.
func helloFor(name string) string {
	h := &heard{}
	_ = tls.Client(h, &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12}).Handshake() // it ends for want of an answer
	return h.said.String() + "\n"
}

const autoTCP, declaredTCP = "inbound-vip|7000|tcp|helloworld.default.svc.cluster.local", "inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"

// greeted opens a tunnel to greeter and returns what it says first: "" if it never does.
func greeted(t *testing.T, c *client, to string) (net.Conn, *bufio.Reader, string) {
	t.Helper()
	conn, err := c.tunnel(to)
	if err != nil { // reset so soon after the 200 that it was not seen
		return nil, nil, ""
	}
	r := bufio.NewReader(conn)
	line, _ := r.ReadString('\n') // a reset
	return conn, r, line
}

// The name in a hello is there for policy before anything is dialled; where only the log wants it, a server that speaks first does not wait for it.
func TestServerNameInsideATunnel(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	logged := editTCP(func(p *tcpv3.TcpProxy) {
		p.AccessLog = []*accesslogv3.AccessLog{fileLog(t, log, "%REQUESTED_SERVER_NAME%\n")}
	})
	m := sampleMesh(t, withoutPolicy, inspectTLS, logged)
	m.hbonePod(podV1, greeter)
	m.endpoints(declaredTCP, podV1+":9000")
	m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
	c := m.client("sleep")
	ask := func(conn net.Conn, r *bufio.Reader, name string) error {
		if _, err := io.WriteString(conn, helloFor(name)); err != nil {
			return err
		}
		_, err := r.ReadString('\n')
		return err
	}
	conn, r, line := greeted(t, c, tcpVIP)
	if line != "220 who are you?\n" {
		t.Fatalf("without a policy: %q", line)
	}
	if err := ask(conn, r, "Open.example"); err != nil {
		t.Fatal(err)
	}

	// The session is open when a policy comes that concerns its name, and ends; another one would not.
	m.editMain(denyName(t, "open.example"))
	testutil.Eventually(t, "the end of the session", func() error {
		if err := ask(conn, r, "x.example"); err == nil {
			return errors.New("it goes on")
		}
		return nil
	})
	for name, passes := range map[string]bool{"open.example": false, "OPEN.example": false, "other.example": true} {
		conn, err := c.tunnel(tcpVIP)
		testutil.NoError(t, err)
		r := bufio.NewReader(conn)
		if _, err := io.WriteString(conn, helloFor(name)); err != nil {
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
		if got := string(b); err == nil && (strings.Count(got, "open.example\n") != 3 || strings.Count(got, "other.example\n") != 1) {
			err = fmt.Errorf("%q", got)
		}
		return err
	})
}

// A client that says nothing on a port that is inspected: its connection ends with listener_filters_timeout, or goes on as plain TCP with
// continue_on_listener_filters_timeout. A hello that comes after that meets policy all the same.
func TestSilentClient(t *testing.T) {
	m := sampleMesh(t, withoutPolicy, inspectFor(200*time.Millisecond, false))
	m.hbonePod(podV1, greeter)
	m.endpoints(autoTCP, podV1+":7000")
	m.start(waypoint.Drain{Grace: 100 * time.Millisecond})
	c := m.client("sleep")
	if _, _, line := greeted(t, c, autoVIP); line != "" {
		t.Errorf("the server was heard: %q", line)
	}
	m.editMain(inspectFor(200*time.Millisecond, true), inspectTLS, denyName(t, "late.example"))
	for name, passes := range map[string]bool{"late.example": false, "other.example": true, "": true} {
		var conn net.Conn
		var r *bufio.Reader
		testutil.Eventually(t, "a greeting", func() error {
			var line string
			if conn, r, line = greeted(t, c, autoVIP); line != "220 who are you?\n" {
				return fmt.Errorf("%q", line)
			}
			return nil
		})
		said := "me\n"
		if name != "" {
			said = helloFor(name)
		}
		_, err := io.WriteString(conn, said)
		testutil.NoError(t, err)
		if line, err := r.ReadString('\n'); passes != (err == nil) {
			t.Errorf("a late hello for %q: %q %v", name, line, err)
		}
		_ = conn.Close()
	}
}
