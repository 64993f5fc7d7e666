//go:build envoy

package sni

import (
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"

	// This import registers a protobuf type that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/listener/tls_inspector/v3"
)

type jsonObject = map[string]any

func TestMain(m *testing.M) { sidebyside.Main(m) }

// A recordingConn is a net.Conn without a peer. It records the bytes that are
// written to it.
type recordingConn struct {
	net.Conn
	written strings.Builder
}

func (c *recordingConn) Write(p []byte) (int, error)      { return c.written.Write(p) }
func (c *recordingConn) Read([]byte) (int, error)         { return 0, io.EOF }
func (c *recordingConn) SetWriteDeadline(time.Time) error { return nil }
func (c *recordingConn) Close() error                     { return nil }

// clientHello returns the ClientHello that Go's TLS client sends for the server
// name. It includes a post-quantum key share.
func clientHello(name string) string {
	c := &recordingConn{}
	_ = tls.Client(c, &tls.Config{
		ServerName:         name,
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS12,
	}).Handshake() // fails because there is no server
	return c.written.String()
}

// splitIntoTLSRecords splits a ClientHello into TLS records of n bytes each.
func splitIntoTLSRecords(hello string, n int) string {
	var out []byte
	for part := range slices.Chunk([]byte(hello[5:]), n) {
		out = append(binary.BigEndian.AppendUint16(append(out, 22, 3, 1), uint16(len(part))),
			part...)
	}
	return string(out)
}

// sniCases lists the test cases. Each runs against a DENY policy and an ALLOW
// policy for app.example.
var sniCases = []struct {
	title, firstBytes string
	deny, allow       string // result with Envoy, "passes" or "closed"
	stricter          bool   // gowaypoint also closes it under DENY
	loggedName        string // the server name that both proxies log
}{
	{"the name", clientHello("app.example"), "closed", "passes", false, "app.example"},
	{"in capitals", clientHello("APP.example"), "closed", "passes", false, "app.example"},
	{"another name", clientHello("other.example"), "passes", "closed", false, "other.example"},
	{"no name", clientHello(""), "passes", "closed", false, "-"},
	{
		"records of 40 bytes", splitIntoTLSRecords(clientHello("app.example"), 40), "closed", "passes",
		false, "app.example",
	},
	{
		"a trailing dot", strings.Replace(clientHello("app.examplex"), "app.examplex", "app.example.", 1), "passes",
		"closed", true, "app.example.",
	},
	{
		"an invalid character", strings.Replace(clientHello("app-example"), "app-example", "app\nexample",
			1), "passes", "closed", false, "invalid:app_example",
	},
	{"no TLS", "hello, who is there?\n", "passes", "closed", false, "-"},
	{
		"an alert before it, and a record of another version",
		"\x15\x03\x01\x00\x02\x02\x28" + clientHello("app.example"), "passes", "closed", true, "-",
	},
	{"a record of version 4", "\x16\x04" + clientHello("app.example")[2:], "passes", "closed", true, "-"},
}

func TestSNIPoliciesMatchEnvoy(t *testing.T) {
	for _, action := range []string{"DENY", "ALLOW"} {
		t.Run(action, func(t *testing.T) {
			lab := sidebyside.Start(t, sidebyside.Options{PortProtocol: testmesh.TCP,
				EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
					configureSNIPolicy(ut, r, action)
				},
				ServeTunnel: func(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
					if _, err := c.ReadByte(); err == nil {
						_, _ = io.WriteString(c, "heard") // the client detects a failure
						// Returning with unread data would reset the tunnel,
						// and the response could be lost.
						_, _ = io.Copy(io.Discard, c)
					}
				}})
			for _, c := range sniCases {
				want := c.deny
				if action == "ALLOW" {
					want = c.allow
				}
				lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
					want := want
					if c.stricter && s == lab.Waypoint {
						want = "closed"
					}
					if got := sendInitialBytesOnTunnel(t, s, c.firstBytes); got != want {
						t.Errorf("%s, %s, %s: result = %s, want %s", s.Name, action, c.title, got, want)
					}
				})
			}
			lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
				if s == lab.Envoy {
					s.Stop() // Envoy flushes every 10 s and on exit
				}
				var want []string
				for _, c := range sniCases {
					want = append(want, c.loggedName)
				}
				var b []byte
				testutil.Eventually(t, s.Name+" to flush its log", func() (err error) {
					b, err = os.ReadFile(filepath.Join(s.TempDir, "log"))
					if err == nil && strings.Count(string(b), "\n") < len(want) {
						err = fmt.Errorf("log = %q, want %d lines", b, len(want))
					}
					return err
				})
				if got := strings.Split(strings.TrimSuffix(string(b), "\n"), "\n"); !slices.Equal(got, want) {
					t.Errorf("%s, %s: the log has\n%q, want\n%q", s.Name, action, got, want)
				}
			})
		})
	}
}

// sendInitialBytesOnTunnel opens a tunnel and sends firstBytes in two writes.
// It returns "passes" if the pod responded, and "closed" otherwise.
func sendInitialBytesOnTunnel(t *testing.T, ut *sidebyside.ProxyUnderTest, firstBytes string) string {
	t.Helper()
	c, err := ut.Client().OpenTunnel(sidebyside.ServiceAuthority)
	if err != nil { // the reset arrived before the 200 was seen
		return "closed"
	}
	defer func() { _ = c.Close() }()
	for _, part := range []string{firstBytes[:10], firstBytes[10:]} {
		if _, err := io.WriteString(c, part); err != nil {
			break
		}
		time.Sleep(10 * time.Millisecond) // make the proxy read twice
	}
	b := make([]byte, 5)
	if _, err := io.ReadFull(c, b); err != nil {
		return "closed"
	}
	return "passes"
}

// configureSNIPolicy adds to r the configuration that istiod sends for a TLS
// port with a connection.sni policy, and an access log.
func configureSNIPolicy(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources, action string) {
	r.ForEachJSONObject(func(o map[string]any) {
		switch {
		case o["name"] == "main_internal" && o["listener_filters"] != nil:
			o["listener_filters"] = append(o["listener_filters"].([]any),
				jsonObject{"name": "envoy.filters.listener.tls_inspector", "typed_config": jsonObject{
					"@type":                    "type.googleapis.com/envoy.extensions.filters.listener.tls_inspector.v3.TlsInspector",
					"initial_read_buffer_size": 512}})
		case o["@type"] == "type.googleapis.com/envoy.extensions.filters.network.rbac.v3.RBAC":
			o["rules"] = jsonObject{"action": action,
				"policies": jsonObject{"ns[default]-policy[sni]-rule[0]": jsonObject{
					"permissions": []any{
						jsonObject{
							"and_rules": jsonObject{"rules": []any{jsonObject{"or_rules": jsonObject{"rules": []any{
								jsonObject{"requested_server_name": jsonObject{"exact": "app.example"}}}}}}},
						},
					},
					"principals": []any{jsonObject{"and_ids": jsonObject{"ids": []any{jsonObject{"any": true}}}}}}}}
		case o["stat_prefix"] == "inbound-vip|8080|tcp|helloworld.default.svc.cluster.local":
			o["access_log"] = []any{jsonObject{"name": "envoy.access_loggers.file", "typed_config": jsonObject{
				"@type": "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog",
				"path":  filepath.Join(ut.TempDir, "log"),
				"log_format": jsonObject{
					"text_format_source": jsonObject{"inline_string": "%REQUESTED_SERVER_NAME%\n"},
				}}}}
		}
	})
}
