package setfilterstate_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/setfilterstate"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/set_filter_state/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/set_filter_state/v3"
)

// connectTerminateConfigJSON is the filter configuration that istiod sends for
// the connect_terminate listener.
const connectTerminateConfigJSON = `{"on_request_headers":[
	{"object_key":"envoy.filters.listener.original_dst.local_ip","format_string":{"text_format_source":{"inline_string":"%REQ(:AUTHORITY)%"}},"shared_with_upstream":"ONCE"},
	{"object_key":"io.istio.connect_authority","factory_key":"istio.hashable_string","format_string":{"text_format_source":{"inline_string":"%REQ(:AUTHORITY)%"}},"shared_with_upstream":"ONCE"},
	{"object_key":"envoy.filters.listener.original_dst.remote_ip","format_string":{"text_format_source":{"inline_string":"%DOWNSTREAM_REMOTE_ADDRESS%"}},"shared_with_upstream":"ONCE"},
	{"object_key":"io.istio.peer_principal","factory_key":"istio.hashable_string","format_string":{"text_format_source":{"inline_string":"%DOWNSTREAM_PEER_URI_SAN%"}},"shared_with_upstream":"ONCE"},
	{"object_key":"io.istio.local_principal","factory_key":"istio.hashable_string","format_string":{"text_format_source":{"inline_string":"%DOWNSTREAM_LOCAL_URI_SAN%"}},"shared_with_upstream":"ONCE"}]}`

func newFakeHBONEConn() *filter.Conn {
	return &filter.Conn{
		ID:          3,
		LocalAddr:   netip.MustParseAddrPort("10.0.0.9:15008"),
		RemoteAddr:  netip.MustParseAddrPort("10.0.0.1:4321"),
		TLS:         true,
		PeerURISAN:  Principal,
		LocalURISAN: "spiffe://cluster.local/ns/shop/sa/waypoint",
	}
}

func compileHTTP(t *testing.T, config string) filter.HTTPFilter {
	t.Helper()
	return MustCompile(t, setfilterstate.NewHTTPCompiler(format.Options{}), "connect_authority",
		ParseJSON(t, &httpv3.Config{}, config))
}

func expectFilterState(t *testing.T, s interface{ Get(string) (string, bool) }, want map[string]string) {
	t.Helper()
	for key, w := range want {
		got, ok := s.Get(key)
		if w == "absent" {
			if ok {
				t.Errorf("%s is %q, want it absent", key, got)
			}
		} else if got != w {
			t.Errorf("%s is %q (%v), want %q", key, got, ok, w)
		}
	}
}

func TestConnectAuthorityIsStoredInFilterState(t *testing.T) {
	f := compileHTTP(t, connectTerminateConfigJSON)
	x := NewExchangeOnConn(newFakeHBONEConn(), "CONNECT", "", ":authority: 10.96.0.10:80")
	if f.Request(x) != filter.Continue {
		t.Fatal("Request() did not return Continue")
	}
	want := map[string]string{
		filter.OriginalDstLocalKey: "10.96.0.10:80", filter.AuthorityKey: "10.96.0.10:80",
		filter.OriginalDstRemoteKey: "10.0.0.1:4321",
		filter.PeerPrincipalKey:     Principal, filter.LocalPrincipalKey: "spiffe://cluster.local/ns/shop/sa/waypoint",
	}
	expectFilterState(t, &x.State, want)
	if x.Record.PeerPrincipal != Principal {
		t.Errorf("PeerPrincipal = %q, want %q", x.Record.PeerPrincipal, Principal)
	}
	if _, ok := x.Conn.FilterState.Get(filter.AuthorityKey); ok {
		t.Error("the authority of one stream was written to the connection of all")
	}
	// Values shared ONCE reach the tunnel's inner connection, but not the
	// connection after it.
	var tunnelState, nextState filter.State
	x.State.ForUpstream(nil, &tunnelState)
	expectFilterState(t, &tunnelState, want)
	tunnelState.ForUpstream(nil, &nextState)
	expectFilterState(t, &nextState, map[string]string{
		filter.OriginalDstLocalKey: "absent", filter.PeerPrincipalKey: "absent",
	})
}

func TestAuthorityIsParsedAsAddress(t *testing.T) {
	f := compileHTTP(t, connectTerminateConfigJSON)
	for authority, address := range map[string]string{
		"shop.example:80": "absent", "10.0.0.1": "absent", "10.0.0.1:": "absent", "10.0.0.1:99999": "absent",
		"[fe80::1%eth0]:80": "absent",
		"10.0.0.1:080":      "absent", "10.0.0.1:0": "10.0.0.1:0", "[FD00:0::1]:80": "[fd00::1]:80",
		"[::ffff:10.0.0.1]:80": "[::ffff:10.0.0.1]:80",
	} {
		x := NewExchangeOnConn(newFakeHBONEConn(), "CONNECT", "", ":authority: "+authority)
		f.Request(x)
		expectFilterState(t, &x.State,
			map[string]string{filter.OriginalDstLocalKey: address, filter.AuthorityKey: authority})
	}
}

// TestAbsentPrincipalIsNotSet verifies that a client without a URI SAN gets no
// principal. Envoy would set "-", which matches principals ["*"].
func TestAbsentPrincipalIsNotSet(t *testing.T) {
	f := compileHTTP(t, connectTerminateConfigJSON)
	c := newFakeHBONEConn()
	c.PeerURISAN = ""
	x := NewExchangeOnConn(c, "CONNECT", "", ":authority: 10.96.0.10:80")
	x.State.Set(filter.PeerPrincipalKey, "left by an earlier filter", filter.SharedOnce)
	f.Request(x)
	expectFilterState(t, &x.State, map[string]string{filter.PeerPrincipalKey: "absent"})

	c.FilterState.Set(filter.PeerPrincipalKey, "left by the outside", filter.NotShared)
	x = NewExchangeOnConn(c, "CONNECT", "", ":authority: 10.96.0.10:80")
	f.Request(x)
	if v, _ := x.FilterState(filter.PeerPrincipalKey); v != "" || x.Record.PeerPrincipal != "" {
		t.Errorf("principal = %q and in the record %q, want both empty", v, x.Record.PeerPrincipal)
	}
}

func TestSkipIfEmptyAndClearRoute(t *testing.T) {
	f := compileHTTP(t, `{"clear_route_cache":true,"on_request_headers":[
		{"object_key":"k","factory_key":"envoy.string","format_string":{"text_format_source":{"inline_string":"%REQ(a)%"}}},
		{"object_key":"k","factory_key":"envoy.string","skip_if_empty":true,"format_string":{"text_format_source":{"inline_string":"%REQ(b)%"},"omit_empty_values":true}},
		{"object_key":"both","factory_key":"envoy.hashable_string","format_string":{"text_format":"%REQ(a)%/%REQ(b)%"}}]}`)
	x := New("GET", "/", "a: 1")
	f.Request(x)
	expectFilterState(t, &x.State, map[string]string{"k": "1", "both": "1/-"})
	if GetFakeCallbacks(x).ClearRouteCalls == 0 {
		t.Error("clear_route_cache had no effect")
	}
	x = New("GET", "/", "a: 1", "b: 2")
	f.Request(x)
	expectFilterState(t, &x.State, map[string]string{"k": "2", "both": "1/2"})
}

// TestBoolFactoryIgnoresNonBooleanValues verifies the envoy.bool factory, which
// istiod uses with AMBIENT_ENABLE_TLS_PROXY_HTTP_METRICS. A value that is not a
// boolean leaves the key unchanged.
func TestBoolFactoryIgnoresNonBooleanValues(t *testing.T) {
	f := compileHTTP(t, `{"on_request_headers":[
		{"object_key":"istio.peer_metadata.enable_tls_filter_exchange","factory_key":"envoy.bool","format_string":{"text_format_source":{"inline_string":"true"}},"shared_with_upstream":"ONCE"},
		{"object_key":"asked","factory_key":"envoy.bool","format_string":{"text_format_source":{"inline_string":"%REQ(a)%"}}}]}`)
	for value, want := range map[string]string{"true": "true", "false": "false", "perhaps": "absent"} {
		x := New("GET", "/", "a: "+value)
		f.Request(x)
		expectFilterState(t, &x.State, map[string]string{
			"istio.peer_metadata.enable_tls_filter_exchange": "true", "asked": want,
		})
	}
}

func TestNetworkFilterSetsConnectionFilterState(t *testing.T) {
	build := func(config string) filter.NetworkFilter {
		return MustCompile(t, setfilterstate.NewNetworkFilterCompiler(format.Options{}), "connect_authority",
			ParseJSON(t, &networkv3.Config{}, config))
	}
	// The direct-tcp chain shares the original destination again.
	f := build(`{"on_new_connection":[{"object_key":"envoy.filters.listener.original_dst.local_ip","shared_with_upstream":"ONCE",
		"format_string":{"text_format_source":{"inline_string":"%FILTER_STATE(envoy.filters.listener.original_dst.local_ip:PLAIN)%"}}}]}`)
	c := &filter.Conn{}
	c.FilterState.Set(filter.OriginalDstLocalKey, "10.0.0.5:9000", filter.NotShared)
	for range 2 {
		if f.Connect(c) != nil {
			t.Fatal("Connect() returned a denial, want none")
		}
	}
	var up filter.State
	c.FilterState.ForUpstream(nil, &up)
	expectFilterState(t, &up, map[string]string{filter.OriginalDstLocalKey: "10.0.0.5:9000"})

	// The multi-network configuration uses the original address, unless the
	// authority was a host name.
	f = build(`{"on_new_connection":[{"object_key":"envoy.network.transport_socket.original_dst_address","shared_with_upstream":"ONCE","format_string":{
		"text_format_source":{"inline_string":"%CEL('envoy.filters.listener.original_dst.local_ip' in filter_state ? filter_state['envoy.filters.listener.original_dst.local_ip']: r'240.240.0.1:80')%"}}}]}`)
	f.Connect(c)
	expectFilterState(t, &c.FilterState, map[string]string{
		"envoy.network.transport_socket.original_dst_address": "10.0.0.5:9000",
	})
	c = &filter.Conn{}
	f.Connect(c)
	expectFilterState(t, &c.FilterState, map[string]string{
		"envoy.network.transport_socket.original_dst_address": "240.240.0.1:80",
	})
}

func TestUnsupportedConfigIsRejected(t *testing.T) {
	for config, want := range map[string]string{
		`{"on_request_headers":[{"object_key":"my.key","format_string":{"text_format":"x"}}]}`:                                                  "on_request_headers[0].object_key",
		`{"on_request_headers":[{"object_key":"my.key","factory_key":"envoy.tcp_proxy.cluster","format_string":{"text_format":"x"}}]}`:          "on_request_headers[0].factory_key",
		`{"on_request_headers":[{"object_key":"envoy.tcp_proxy.cluster","format_string":{"text_format":"x"}}]}`:                                 "object_key",
		`{"on_request_headers":[{"object_key":"k","factory_key":"envoy.string","format_string":{"json_format":{"a":"b"}}}]}`:                    "json_format",
		`{"on_request_headers":[{"object_key":"k","factory_key":"envoy.string","format_string":{"text_format":"%NO_SUCH%"}}]}`:                  "NO_SUCH",
		`{"on_request_headers":[{"object_key":"k","factory_key":"envoy.string","format_string":{"text_format":"%CEL(request.pth)%"}}]}`:         "CEL",
		`{"on_request_headers":[{"object_key":"","factory_key":"envoy.string","format_string":{"text_format":"x"}}]}`:                           "ObjectKey",
		`{"on_request_headers":[{"object_key":"k","factory_key":"envoy.string"}]}`:                                                              "Value: value is required",
		`{"on_request_headers":[{"object_key":"k","factory_key":"envoy.string","format_string":{"text_format_source":{"filename":"/etc/x"}}}]}`: "inline_string",
	} {
		_, err := setfilterstate.NewHTTPCompiler(format.Options{Report: func(string) {}}).New("n",
			ParseJSON(t, &httpv3.Config{}, config))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngives error %v, want %q in it", config, err, want)
		}
	}
	_, err := setfilterstate.NewNetworkFilterCompiler(format.Options{}).New("n",
		ParseJSON(t, &networkv3.Config{}, `{"on_downstream_data":[{"object_key":"k"}]}`))
	if err == nil {
		t.Error("compiling on_downstream_data succeeded, want an error")
	}
}

// dynamicDNSConfigJSON has the values that Istio 1.33 sets on a route, with headers as their source.
const dynamicDNSConfigJSON = `{"on_request_headers":[
	{"object_key":"envoy.upstream.dynamic_host","format_string":{"text_format_source":{"inline_string":"%REQ(x-host)%"}}},
	{"object_key":"envoy.upstream.dynamic_port","format_string":{"text_format_source":{"inline_string":"%REQ(x-port)%"}}}]}`

func TestRouteSelectsDynamicDNSTarget(t *testing.T) {
	f := compileHTTP(t, `{"on_request_headers":[
		{"object_key":"envoy.upstream.dynamic_port","format_string":{"text_format_source":{"inline_string":"8443"}}}]}`)
	compiler := setfilterstate.NewHTTPCompiler(format.Options{})
	perRoute, err := compiler.NewPerRouteConfig(ParseJSON(t, &httpv3.Config{}, dynamicDNSConfigJSON))
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		headers  []string
		wantHost string
		wantPort uint16
	}{
		{[]string{"x-host: api.example", "x-port: 443"}, "api.example", 443},
		{[]string{"x-host: api.example", "x-port: https"}, "api.example", 8443}, // the filter's own value stays
		{[]string{"x-host: api.example", "x-port: 65536"}, "api.example", 80},
		{[]string{"x-host: api.example", "x-port: 0"}, "api.example", 80},
		{[]string{"x-port: 443"}, "", 443},
	} {
		x := NewExchangeOnConn(newFakeHBONEConn(), "GET", "/", c.headers...)
		GetFakeCallbacks(x).PerRouteConfig = perRoute
		f.Request(x)

		host, port := filter.DynamicDNSTarget(x.FilterState, "client.example", 80)
		if host != c.wantHost || port != c.wantPort {
			t.Errorf("%q: the target is %q, port %d, want %q, port %d", c.headers, host, port, c.wantHost, c.wantPort)
		}
	}
}
