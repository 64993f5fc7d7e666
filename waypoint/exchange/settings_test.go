package exchange

import (
	"errors"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/localreply"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// settings are what scenarios may say of the connection manager, and of the cluster.
var settings = map[string]func(w *world, value string){
	"chain tells-more": func(w *world, _ string) { w.http.SuppressEnvoyHeaders = false },
	"chain strips": func(w *world, v string) {
		w.http.StripAnyPort, w.http.StripMatchingPort = v == "any-port", v == "own-port"
	},
	"chain strips-dot": func(w *world, _ string) { w.http.StripHostDot = true },
	"chain slashes": func(w *world, v string) {
		w.http.EscapedSlashes = map[string]hcmv3.HttpConnectionManager_PathWithEscapedSlashesAction{"rejected": hcmv3.HttpConnectionManager_REJECT_REQUEST, "redirected": hcmv3.HttpConnectionManager_UNESCAPE_AND_REDIRECT, "unescaped": hcmv3.HttpConnectionManager_UNESCAPE_AND_FORWARD}[v]
	},
	"chain underscores": func(w *world, v string) {
		w.http.DropUnderscores, w.http.RejectUnderscores = v == "dropped", v == "rejected"
	},
	"chain idle":           func(w *world, v string) { w.http.StreamIdleTimeout = duration(v) },
	"chain lasts":          func(w *world, v string) { w.http.MaxStreamDuration = duration(v) },
	"chain request-within": func(w *world, v string) { w.http.RequestTimeout = duration(v) },
	"chain certificates":   func(w *world, _ string) { w.http.ClientCert = hcmv3.HttpConnectionManager_ALWAYS_FORWARD_ONLY },
	"chain server": func(w *world, v string) {
		w.http.ServerName, w.http.ServerHeader = v, hcmv3.HttpConnectionManager_OVERWRITE
	},
	"chain server-if-none": func(w *world, v string) {
		w.http.ServerName, w.http.ServerHeader = v, hcmv3.HttpConnectionManager_APPEND_IF_ABSENT
	},
	"chain returns-id":      func(w *world, _ string) { w.http.ReturnRequestID = true },
	"chain adds-port":       func(w *world, _ string) { w.http.AppendXForwardedPort = true },
	"chain at-the-edge":     func(w *world, _ string) { w.http.UseRemoteAddress = true },
	"chain hands-on-expect": func(w *world, _ string) { w.http.Proxy100Continue = true },
	"chain upgrades":        func(w *world, v string) { w.http.Upgrades = strings.Fields(v) },
	"chain strict":          func(w *world, v string) { w.http.StrictHeaders = strings.Fields(v) },
	"chain memory":          func(w *world, v string) { n, _ := strconv.Atoi(v); w.budget = h2.NewBudget(int64(n)) },
	"cluster drops":         func(w *world, v string) { w.cluster.Drop, _ = strconv.ParseFloat(v, 64) },
	"cluster refused":       func(w *world, v string) { w.cluster.Refused = errors.New(v) },
	"cluster lasts":         func(w *world, v string) { w.cluster.MaxStreamDuration = duration(v) },
	"cluster full":          func(w *world, _ string) { w.cluster.Limits.MaxRequests = 0 },
	"cluster retries":       func(w *world, v string) { n, _ := strconv.Atoi(v); w.cluster.Limits.MaxRetries = uint32(n) },
	"cluster called":        func(w *world, v string) { w.cluster.Endpoints[0].Hostname = v },
	"chain page": func(w *world, v string) { // JSON of a local_reply_config
		c := &hcmv3.LocalReplyConfig{}
		err := protojson.Unmarshal([]byte(v), c)
		if err == nil {
			w.http.Pages, _, err = localreply.Compile(c, route.Options{})
		}
		if err != nil {
			w.t.Fatal(err)
		}
	},
	"cluster connects-within":     func(w *world, v string) { w.cluster.ConnectTimeout = duration(v) },
	"cluster empty":               func(w *world, _ string) { w.cluster.Endpoints = nil },
	"chain speaks":                func(w *world, v string) { w.http2, w.port = v != "HTTP/1.1", v == "HBONE" },
	"chain head-within":           func(w *world, v string) { w.http.RequestHeadersTimeout = duration(v) },
	"chain serves":                func(w *world, v string) { n, _ := strconv.Atoi(v); w.http.Life.Requests = uint32(n) },
	"chain lives":                 func(w *world, v string) { w.http.Life.Duration = duration(v) },
	"chain rests":                 func(w *world, v string) { w.http.IdleTimeout, w.http.DrainTimeout = duration(v), 5*time.Second },
	"chain makes-ids":             func(w *world, v string) { w.http.GenerateRequestID, w.http.PreserveRequestID = true, v == "if-none" },
	"chain forwards-certificates": func(w *world, _ string) { w.http.ClientCert = hcmv3.HttpConnectionManager_FORWARD_ONLY },
	"chain crowded":               func(w *world, _ string) { w.crowded = true },
	"chain over-tls":              func(w *world, _ string) { w.tls = true },
	"chain refused":               func(w *world, v string) { w.chain.Refused = errors.New(v) },
	"chain extends-connect":       func(w *world, _ string) { w.http.HTTP2.AllowConnect = true },
	"cluster speaks":              func(w *world, _ string) { w.cluster.Protocol = compiled.UpstreamHTTP2 },
	"cluster queue": func(w *world, v string) { // for its one connection
		n, _ := strconv.Atoi(v)
		w.cluster.Limits.MaxConnections, w.cluster.Limits.MaxPending = 1, uint32(n)
	},
	"cluster spare": func(w *world, _ string) { // a second endpoint, of the next priority
		w.cluster.Endpoints = append(w.cluster.Endpoints, &compiled.Endpoint{
			Key: "spare", Display: "spare", Address: netip.MustParseAddrPort("10.0.0.3:80"), Weight: 1, Priority: 1,
		})
	},
	"cluster second": func(w *world, _ string) { // an endpoint of the same priority, which gets each tenth request
		w.cluster.LB.Policy, w.cluster.Endpoints[0].Weight = compiled.RoundRobin, 9
		w.cluster.Endpoints = append(w.cluster.Endpoints, &compiled.Endpoint{Key: "spare", Display: "spare", Address: netip.MustParseAddrPort("10.0.0.3:80"), Weight: 1})
	},
	"cluster inside": func(w *world, v string) { // an internal listener
		w.cluster.Internal = &compiled.Dispatch{Name: v}
		if v == "refused" {
			w.cluster.Internal.Refused = errors.New("a matcher that is not known")
		}
	},
	"cluster by-name": func(w *world, v string) { // of which so many are remembered
		n, _ := strconv.Atoi(v)
		w.cluster.Endpoints, w.cluster.Dynamic = nil, &compiled.Dynamic{Under: "*.example", MaxNames: n}
	},
	"cluster ejects-unreachable": func(w *world, _ string) { // after two failures to connect, one after the other
		w.cluster.Outlier = &compiled.OutlierDetection{SplitLocalOrigin: true, ConsecutiveLocalOriginFailure: 2, EnforceLocalOrigin: 100,
			Interval: time.Minute, BaseEjectionTime: time.Minute, MaxEjectionPercent: 100}
	},
	"cluster ejects": func(w *world, _ string) { // after one failure
		w.cluster.Outlier = &compiled.OutlierDetection{Consecutive5xx: 1, EnforceConsecutive5xx: 100, Interval: time.Minute, BaseEjectionTime: time.Minute, MaxEjectionPercent: 100}
	},
}

func duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		panic(err)
	}
	return d
}
