package exchange

import (
	"errors"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/route/localreply"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// scriptSettingFuncsByName maps each connection manager or cluster setting that
// a test script can name to the function that applies it.
var scriptSettingFuncsByName = map[string]func(w *testEnv, value string){
	"chain tells-more": func(w *testEnv, _ string) { w.httpManager.SuppressEnvoyHeaders = false },
	"chain strips": func(w *testEnv, v string) {
		w.httpManager.StripAnyPort, w.httpManager.StripMatchingPort = v == "any-port", v == "own-port"
	},
	"chain strips-dot": func(w *testEnv, _ string) { w.httpManager.StripHostDot = true },
	"chain slashes": func(w *testEnv, v string) {
		w.httpManager.EscapedSlashes = map[string]hcmv3.HttpConnectionManager_PathWithEscapedSlashesAction{
			"rejected":   hcmv3.HttpConnectionManager_REJECT_REQUEST,
			"redirected": hcmv3.HttpConnectionManager_UNESCAPE_AND_REDIRECT,
			"unescaped":  hcmv3.HttpConnectionManager_UNESCAPE_AND_FORWARD,
		}[v]
	},
	"chain underscores": func(w *testEnv, v string) {
		w.httpManager.DropUnderscores, w.httpManager.RejectUnderscores = v == "dropped", v == "rejected"
	},
	"chain idle":           func(w *testEnv, v string) { w.httpManager.StreamIdleTimeout = mustParseDuration(v) },
	"chain lasts":          func(w *testEnv, v string) { w.httpManager.MaxStreamDuration = mustParseDuration(v) },
	"chain request-within": func(w *testEnv, v string) { w.httpManager.RequestTimeout = mustParseDuration(v) },
	"chain certificates": func(w *testEnv, _ string) {
		w.httpManager.ClientCert = hcmv3.HttpConnectionManager_ALWAYS_FORWARD_ONLY
	},
	"chain server": func(w *testEnv, v string) {
		w.httpManager.ServerName, w.httpManager.ServerHeader = v, hcmv3.HttpConnectionManager_OVERWRITE
	},
	"chain server-if-none": func(w *testEnv, v string) {
		w.httpManager.ServerName, w.httpManager.ServerHeader = v, hcmv3.HttpConnectionManager_APPEND_IF_ABSENT
	},
	"chain returns-id":      func(w *testEnv, _ string) { w.httpManager.ReturnRequestID = true },
	"chain adds-port":       func(w *testEnv, _ string) { w.httpManager.AppendXForwardedPort = true },
	"chain at-the-edge":     func(w *testEnv, _ string) { w.httpManager.UseRemoteAddress = true },
	"chain hands-on-expect": func(w *testEnv, _ string) { w.httpManager.Proxy100Continue = true },
	"chain upgrades":        func(w *testEnv, v string) { w.httpManager.Upgrades = strings.Fields(v) },
	"chain strict":          func(w *testEnv, v string) { w.httpManager.StrictHeaders = strings.Fields(v) },
	"chain memory": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.memoryBudget = h2.NewBudget(int64(n))
	},
	"cluster drops":   func(w *testEnv, v string) { w.cluster.DropFraction, _ = strconv.ParseFloat(v, 64) },
	"cluster refused": func(w *testEnv, v string) { w.cluster.ConfigErr = errors.New(v) },
	"cluster lasts":   func(w *testEnv, v string) { w.cluster.MaxStreamDuration = mustParseDuration(v) },
	"cluster full":    func(w *testEnv, _ string) { w.cluster.CircuitBreakers.MaxRequests = 0 },
	"cluster retries": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.cluster.CircuitBreakers.MaxRetries = uint32(n)
	},
	"cluster called": func(w *testEnv, v string) { w.cluster.Endpoints[0].Hostname = v },
	"chain page": func(w *testEnv, v string) { // v is a local_reply_config in JSON
		c := &hcmv3.LocalReplyConfig{}
		err := protojson.Unmarshal([]byte(v), c)
		if err == nil {
			w.httpManager.LocalReplies, _, err = localreply.Compile(c, route.Options{})
		}
		if err != nil {
			w.t.Fatal(err)
		}
	},
	"cluster connects-within": func(w *testEnv, v string) { w.cluster.ConnectTimeout = mustParseDuration(v) },
	"cluster empty":           func(w *testEnv, _ string) { w.cluster.Endpoints = nil },
	"chain speaks": func(w *testEnv, v string) {
		w.clientUsesHTTP2, w.onHBONEPort = v != "HTTP/1.1", v == "HBONE"
	},
	"chain head-within": func(w *testEnv, v string) {
		w.httpManager.RequestHeadersTimeout = mustParseDuration(v)
	},
	"chain serves": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.httpManager.Lifetime.MaxRequests = uint32(n)
	},
	"chain lives": func(w *testEnv, v string) { w.httpManager.Lifetime.Duration = mustParseDuration(v) },
	"chain rests": func(w *testEnv, v string) {
		w.httpManager.IdleTimeout, w.httpManager.DrainTimeout = mustParseDuration(v), 5*time.Second
	},
	"chain makes-ids": func(w *testEnv, v string) {
		w.httpManager.GenerateRequestID, w.httpManager.PreserveRequestID = true, v == "if-none"
	},
	"chain forwards-certificates": func(w *testEnv, _ string) {
		w.httpManager.ClientCert = hcmv3.HttpConnectionManager_FORWARD_ONLY
	},
	"chain crowded":         func(w *testEnv, _ string) { w.memoryExhausted = true },
	"chain over-tls":        func(w *testEnv, _ string) { w.usesTLS = true },
	"chain refused":         func(w *testEnv, v string) { w.chain.ConfigErr = errors.New(v) },
	"chain extends-connect": func(w *testEnv, _ string) { w.httpManager.HTTP2.AllowConnect = true },
	"cluster speaks":        func(w *testEnv, _ string) { w.cluster.Protocol = compiled.UpstreamHTTP2 },
	"cluster queue": func(w *testEnv, v string) { // one connection, v pending requests
		n, _ := strconv.Atoi(v)
		w.cluster.CircuitBreakers.MaxConnections, w.cluster.CircuitBreakers.MaxPending = 1, uint32(n)
	},
	"cluster spare": func(w *testEnv, _ string) { // a second endpoint at the next priority
		w.cluster.Endpoints = append(w.cluster.Endpoints, &compiled.Endpoint{
			Key: "spare", DisplayName: "spare", Address: netip.MustParseAddrPort("10.0.0.3:80"), Weight: 1, Priority: 1,
		})
	},
	// This adds an endpoint with the same priority, which receives every tenth
	// request.
	"cluster second": func(w *testEnv, _ string) {
		w.cluster.LB.Policy, w.cluster.Endpoints[0].Weight = compiled.RoundRobin, 9
		w.cluster.Endpoints = append(w.cluster.Endpoints, &compiled.Endpoint{
			Key: "spare", DisplayName: "spare", Address: netip.MustParseAddrPort("10.0.0.3:80"), Weight: 1,
		})
	},
	"cluster inside": func(w *testEnv, v string) { // an internal listener
		w.cluster.InternalListener = &compiled.InternalListener{Name: v}
		if v == "refused" {
			w.cluster.InternalListener.ConfigErr = errors.New("a matcher that is not known")
		}
	},
	"cluster by-name": func(w *testEnv, v string) { // dynamic DNS with up to v cached names
		n, _ := strconv.Atoi(v)
		w.cluster.Endpoints, w.cluster.DynamicDNS = nil, &compiled.DynamicDNS{HostWildcard: "*.example", MaxNames: n}
	},
	// After two consecutive connect failures.
	"cluster ejects-unreachable": func(w *testEnv, _ string) {
		w.cluster.Outlier = &compiled.OutlierDetection{SplitLocalOrigin: true, ConsecutiveLocalOriginFailure: 2,
			EnforceLocalOrigin: 100,
			Interval:           time.Minute, BaseEjectionTime: time.Minute, MaxEjectionPercent: 100}
	},
	"cluster ejects": func(w *testEnv, _ string) { // after one failure
		w.cluster.Outlier = &compiled.OutlierDetection{
			Consecutive5xx: 1, EnforceConsecutive5xx: 100, Interval: time.Minute, BaseEjectionTime: time.Minute,
			MaxEjectionPercent: 100,
		}
	},
}

func mustParseDuration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		panic(err)
	}
	return d
}
