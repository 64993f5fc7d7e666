//go:build envoy

package egress

import (
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	// This import registers a protobuf type that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A tlsOriginationCase is an entry of testdata/cases.yaml. It has the settings
// of a cluster that originates TLS, and the requests to send to that cluster.
type tlsOriginationCase struct {
	Name                     string
	HTTP2                    bool `json:"http2"`
	Options, TLS, Validation jsonObject
	Untrusted                bool
	Hostname                 string // the endpoint's hostname
	Rewrite                  string // the route's host_rewrite_literal
	Requests                 []string
}

type caseFile struct {
	Cases []tlsOriginationCase `json:"cases"`
}

const httpOptionsType = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"

// clusterConfig returns the case's cluster for the server at address. ca is the
// PEM certificate that verifies the server.
func (c *tlsOriginationCase) clusterConfig(address, ca string) jsonObject {
	o := sidebyside.StaticCluster(c.Name, address, c.HTTP2)
	if c.Options != nil {
		o["typed_extension_protocol_options"].(jsonObject)[httpOptionsType].(jsonObject)["upstream_http_protocol_options"] = c.Options
	}
	endpoint := o["load_assignment"].(jsonObject)["endpoints"].([]any)[0].(jsonObject)["lb_endpoints"].([]any)[0].(jsonObject)["endpoint"].(jsonObject)
	if c.Hostname != "" {
		endpoint["hostname"] = c.Hostname
	}
	common := jsonObject{"tls_params": jsonObject{"tls_maximum_protocol_version": "TLSv1_3"}}
	if c.HTTP2 {
		common["alpn_protocols"] = []any{"h2"}
	}
	if !c.Untrusted {
		v := jsonObject{"trusted_ca": jsonObject{"inline_string": ca}}
		maps.Copy(v, c.Validation)
		common["validation_context"] = v
	}
	context := jsonObject{
		"@type":              "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
		"common_tls_context": common,
	}
	maps.Copy(context, c.TLS)
	o["transport_socket"] = jsonObject{"name": "envoy.transport_sockets.tls", "typed_config": context}
	return o
}

// startTLSServer starts a server that responds with the SNI and the Host header
// of each request. It returns the server's address and PEM certificate.
func startTLSServer(t *testing.T, ut *sidebyside.ProxyUnderTest) (address, ca string) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "SNI %q, host %q", r.TLS.ServerName, r.Host)
	}))
	_ = server.Listener.Close() // replaced by a listener in the side's network
	server.Listener = ut.Listen()
	server.EnableHTTP2 = true
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // handshake failures are expected
	server.TLS = &tls.Config{MinVersion: tls.VersionTLS12}
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String(),
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
}

func TestTLSOriginationMatchesEnvoy(t *testing.T) {
	var f caseFile
	sidebyside.ReadYAML(t, "testdata/cases.yaml", &f)
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel: func(*sidebyside.ProxyUnderTest, *sidebyside.Conn) {},
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			address, ca := startTLSServer(t, ut)
			hcm := sidebyside.QuietHCM(r)
			hcm["http_filters"] = slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
				return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
			})
			var routes []any
			for i := range f.Cases {
				c := &f.Cases[i]
				r.Clusters = append(r.Clusters, c.clusterConfig(address, ca))
				action := jsonObject{"cluster": c.Name}
				if c.Rewrite != "" {
					action["host_rewrite_literal"] = c.Rewrite
				}
				routes = append(routes, jsonObject{
					"name": c.Name, "match": jsonObject{"path": "/" + c.Name}, "route": action,
				})
			}
			hcm["route_config"].(jsonObject)["virtual_hosts"] = []any{
				jsonObject{"name": "all", "domains": []any{"*"}, "routes": routes},
			}
		},
	})
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
		client := s.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
		for _, c := range f.Cases {
			for _, request := range c.Requests {
				o, err := sendRequest(client, c.Name, request)
				if err != nil {
					t.Fatalf("%s: %s: request %s failed: %v", s.Name, c.Name, request, err)
				}
				got[s] = append(got[s],
					sidebyside.RequestOutcome{CaseName: c.Name, Request: request, ObservedValues: o})
			}
		}
	})
	lab.CompareOutcomes(t, got, nil, "testdata/differences.txt")
}

// sendRequest sends a request and returns the response's status and body. It
// omits the body of an error response, because the proxies describe connection
// failures differently.
func sendRequest(client *http.Client, path, request string) (map[string]string, error) {
	words := strings.Split(request, " ")
	// The client has a timeout.
	r, err := http.NewRequest(http.MethodGet, "http://service/"+path, nil)
	if err != nil {
		return nil, err
	}
	r.Host = words[0]
	for _, w := range words[1:] {
		name, value, _ := strings.Cut(w, "=")
		r.Header.Set(name, value)
	}
	resp, err := client.Do(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		body = nil
	}
	return map[string]string{"status": fmt.Sprint(resp.StatusCode), "body": string(body)}, err
}
