package waypoint_test

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	filev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
	"google.golang.org/protobuf/types/known/anypb"
)

// fileAccessLog returns an access_log entry that writes lines in the given
// format to the file at path.
func fileAccessLog(t *testing.T, path, format string) *accesslogv3.AccessLog {
	t.Helper()
	source := &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: format}}
	file := testutil.Any(&filev3.FileAccessLog{
		Path: path,
		AccessLogFormat: &filev3.FileAccessLog_LogFormat{LogFormat: &corev3.SubstitutionFormatString{
			Format: &corev3.SubstitutionFormatString_TextFormatSource{TextFormatSource: source},
		}},
	})
	return &accesslogv3.AccessLog{
		Name:       "envoy.access_loggers.file",
		ConfigType: &accesslogv3.AccessLog_TypedConfig{TypedConfig: file},
	}
}

// editTCPProxy returns a function that modifies a listener by calling the
// function edit on each of its tcp_proxy filters.
func editTCPProxy(edit func(*tcpv3.TcpProxy)) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		for _, c := range l.GetFilterChains() {
			for _, f := range c.GetFilters() {
				var p tcpv3.TcpProxy
				if !f.GetTypedConfig().MessageIs(&p) || f.GetTypedConfig().UnmarshalTo(&p) != nil {
					continue
				}
				edit(&p)
				if a, err := anypb.New(&p); err == nil {
					f.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
				}
			}
		}
	}
}

// waitForFileLines waits until the file at path has at least n lines, and
// returns its lines.
func waitForFileLines(t *testing.T, path string, n int) []string {
	t.Helper()
	var lines []string
	testutil.Eventually(t, fmt.Sprint(n, " lines in ", path), func() error {
		b, err := os.ReadFile(path)
		lines = strings.Split(strings.TrimSuffix(string(b), "\n"), "\n")
		if err == nil && bytes.Count(b, []byte("\n")) < n {
			err = fmt.Errorf("log = %q, want %d lines", b, n)
		}
		return err
	})
	return lines
}

// TestDenialReportsPolicyAndReason verifies that the proxy reports which policy
// denied a request, and why. Both appear in the proxy's own log, and in access
// logs whose format uses %DYNAMIC_METADATA(authz:...)%. Istio's default access
// log format stays unchanged. The test covers HTTP and TCP, with configuration
// recorded from a real istiod.
func TestDenialReportsPolicyAndReason(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	stock, custom, timed, sessions := filepath.Join(dir, "stock"), filepath.Join(dir, "asked"),
		filepath.Join(dir, "timed"), filepath.Join(dir, "tcp")
	const times = "%COMMON_DURATION(TUNNEL_BEG:DS_RX_BEG:ns)% %COMMON_DURATION(POLICY_BEG:POLICY_END:ns)% " +
		"%COMMON_DURATION(POOL_BEG:POOL_END:ns)% " +
		"%COMMON_DURATION(US_CX_BEG:US_CX_END:ns)% %COMMON_DURATION(US_TX_BEG:US_RX_BEG:ns)% " +
		"%COMMON_DURATION(US_RX_BEG:US_RX_END:ns)%\n"
	const format = "%DYNAMIC_METADATA(authz:policy)% %DYNAMIC_METADATA(authz:rule)% " +
		"%CEL(metadata.filter_metadata['authz'].result)%: %DYNAMIC_METADATA(authz:reason)%\n"
	m := newSampleMesh(t, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.AccessLog = []*accesslogv3.AccessLog{
			fileAccessLog(t, stock, istioAccessLogFormat), fileAccessLog(t, custom, format),
			fileAccessLog(t, timed, times),
		}
	}), editTCPProxy(func(p *tcpv3.TcpProxy) {
		p.AccessLog = []*accesslogv3.AccessLog{fileAccessLog(t, sessions, "%CONNECTION_TERMINATION_DETAILS% "+format)}
	}))
	log := &testutil.Buffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	web := c.singleTunnelClient(t)
	if s, _ := doRequest(t, web, http.MethodGet, "http://helloworld:5000/hello", ""); s != 200 {
		t.Fatalf("GET status = %v, want 200", s)
	}
	if s, _ := doRequest(t, web, http.MethodPost, "http://helloworld:5000/hello?token=x", "abc"); s != 403 {
		t.Fatalf("POST status = %v, want 403", s)
	}
	if conn, err := c.openTunnel(tcpServiceAddr); err == nil {
		_, _ = io.ReadAll(conn) // ends with the denial
		_ = conn.Close()
	}

	const reason = `no ALLOW policy matched: closest rule is default/allow-get rules[0]: method is "POST", expected "GET"`
	want := []string{
		`default/allow-get 0 allowed: ALLOW policy default/allow-get rules[0] matched: method is "GET"`,
		`none - denied: ` + reason,
	}
	if got := waitForFileLines(t, custom, 2); strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("access log:\n%s\nwant:\n%v", strings.Join(got, "\n"), strings.Join(want, " "))
	}
	got := waitForFileLines(t, stock, 2)[1]
	if !strings.Contains(got,
		`" 403 - rbac_access_denied_matched_policy[none] - "-" 0 19 `) || strings.Contains(got, "ALLOW") {
		t.Errorf("line in Istio's format = %s, want the stock 403 without a reason", got)
	}
	// The second request reuses the tunnel and is never forwarded.
	for i, want := range []string{`^\d+ \d+ \d+ \d+ \d+ \d+$`, `^- \d+ - - - -$`} {
		if got := waitForFileLines(t, timed, 2)[i]; !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("logged times = %q, want a match for %v", got, want)
		}
	}
	const tcp = `rbac_access_denied_matched_policy[none] none - denied: no ALLOW policy matched: no policy has a rule that can match`
	if got := waitForFileLines(t, sessions, 1)[0]; got != tcp {
		t.Errorf("session log = %s\nwant %s", got, tcp)
	}
	testutil.Eventually(t, "the log of denials", func() error {
		for _, want := range []string{
			`msg="request denied" request="POST /hello" host=helloworld:5000 source=spiffe://cluster.local/ns/default/sa/sleep policy=none reason="` +
				strings.ReplaceAll(reason, `"`, `\"`) + `" destination=` + httpServiceAddr + " request_id=",
			`msg="connection denied" source=spiffe://cluster.local/ns/default/sa/sleep policy=none reason="no ALLOW policy matched: no policy has a rule that can match; the port is treated as TCP, so policies cannot match methods, paths or headers" destination=` + tcpServiceAddr,
		} {
			if !strings.Contains(log.String(), want) {
				return fmt.Errorf("no %s in\n%s", want, log.String())
			}
		}
		return nil
	})
	if strings.Contains(log.String(), "token=x") {
		t.Error("the denial log contains the query, want it omitted")
	}
	var b bytes.Buffer
	testutil.NoError(t, m.server.MetricsRegistry().WriteProxy(&b))
	for _, want := range []string{
		`waypoint_authz_decisions_total{policy="default/allow-get",action="ALLOW",result="allowed",enforcement="enforced"} 1`,
		`waypoint_authz_decisions_total{policy="none",action="ALLOW",result="denied",enforcement="enforced"} 2`,
	} {
		if !strings.Contains(b.String(), want+"\n") {
			t.Errorf("the metrics do not contain %s", want)
		}
	}
}

// TestDenialReasonAppendedToAccessLog verifies that Config.LogDenialReasons
// appends the reason to each access log line, regardless of the format that
// istiod configures.
func TestDenialReasonAppendedToAccessLog(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "log")
	m := newSampleMesh(t, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.AccessLog = []*accesslogv3.AccessLog{fileAccessLog(t, path, istioAccessLogFormat)}
	}))
	m.logDenialReasons = true
	m.startHelloPods()
	m.startWaypoint()
	web := m.newHBONEClient("sleep").singleTunnelClient(t)
	for _, method := range []string{http.MethodGet, http.MethodPost} {
		_, _ = doRequest(t, web, method, "http://helloworld:5000/hello", "")
	}
	got := waitForFileLines(t, path, 2)
	if !strings.HasSuffix(got[0], ` default.hello.0 "-"`) ||
		!strings.HasSuffix(got[1],
			` "no ALLOW policy matched: closest rule is default/allow-get rules[0]: method is \"POST\", expected \"GET\""`) {
		t.Errorf("access log:\n%s\nwant no reason on the first line and the closest rule on the second",
			strings.Join(got, "\n"))
	}
}
