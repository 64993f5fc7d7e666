package exchange

import (
	"errors"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/route/localreply"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// scriptSettingFuncsByName maps each connection manager or cluster setting that
// a test script can name to the function that applies it.
var scriptSettingFuncsByName = map[string]func(w *testEnv, value string){
	"hcm envoy-headers": func(w *testEnv, _ string) { w.httpManager.SuppressEnvoyHeaders = false },
	"hcm strip-port": func(w *testEnv, v string) {
		w.httpManager.StripAnyPort = v == "any-port"
		w.httpManager.StripMatchingPort = v == "own-port"
	},
	"hcm strip-host-dot": func(w *testEnv, _ string) { w.httpManager.StripHostDot = true },
	"hcm escaped-slashes": func(w *testEnv, v string) {
		w.httpManager.EscapedSlashes = map[string]hcmv3.HttpConnectionManager_PathWithEscapedSlashesAction{
			"rejected":   hcmv3.HttpConnectionManager_REJECT_REQUEST,
			"redirected": hcmv3.HttpConnectionManager_UNESCAPE_AND_REDIRECT,
			"unescaped":  hcmv3.HttpConnectionManager_UNESCAPE_AND_FORWARD,
		}[v]
	},
	"hcm underscore-headers": func(w *testEnv, v string) {
		w.httpManager.DropUnderscores = v == "dropped"
		w.httpManager.RejectUnderscores = v == "rejected"
	},
	"hcm stream-idle-timeout": func(w *testEnv, v string) { w.httpManager.StreamIdleTimeout = mustParseDuration(v) },
	"hcm max-stream-duration": func(w *testEnv, v string) { w.httpManager.MaxStreamDuration = mustParseDuration(v) },
	"hcm request-timeout":     func(w *testEnv, v string) { w.httpManager.RequestTimeout = mustParseDuration(v) },
	"hcm always-forward-client-cert": func(w *testEnv, _ string) {
		w.httpManager.ClientCert = hcmv3.HttpConnectionManager_ALWAYS_FORWARD_ONLY
	},
	"hcm server-name": func(w *testEnv, v string) {
		w.httpManager.ServerName = v
		w.httpManager.ServerHeader = hcmv3.HttpConnectionManager_OVERWRITE
	},
	"hcm server-name-if-absent": func(w *testEnv, v string) {
		w.httpManager.ServerName = v
		w.httpManager.ServerHeader = hcmv3.HttpConnectionManager_APPEND_IF_ABSENT
	},
	"hcm return-request-id":     func(w *testEnv, _ string) { w.httpManager.ReturnRequestID = true },
	"hcm append-forwarded-port": func(w *testEnv, _ string) { w.httpManager.AppendXForwardedPort = true },
	"hcm use-remote-address":    func(w *testEnv, _ string) { w.httpManager.UseRemoteAddress = true },
	"hcm proxy-100-continue":    func(w *testEnv, _ string) { w.httpManager.Proxy100Continue = true },
	"hcm upgrades":              func(w *testEnv, v string) { w.httpManager.Upgrades = strings.Fields(v) },
	"hcm strict-headers":        func(w *testEnv, v string) { w.httpManager.StrictHeaders = strings.Fields(v) },
	"hcm memory-budget": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.memoryBudget = h2.NewBudget(int64(n))
	},
	"hcm stream-window": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.httpManager.HTTP2.InitialStreamWindow = uint32(n)
	},
	"hcm retry-budget": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.retryBudget = memory.NewRetryBudget(int64(n))
	},
	"cluster drop-overload":        func(w *testEnv, v string) { w.cluster.DropFraction, _ = strconv.ParseFloat(v, 64) },
	"cluster config-error":         func(w *testEnv, v string) { w.cluster.ConfigErr = errors.New(v) },
	"cluster max-stream-duration":  func(w *testEnv, v string) { w.cluster.MaxStreamDuration = mustParseDuration(v) },
	"cluster max-requests-reached": func(w *testEnv, _ string) { w.cluster.CircuitBreakers.MaxRequests = 0 },
	"cluster max-retries": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.cluster.CircuitBreakers.MaxRetries = uint32(n)
	},
	"cluster hostname": func(w *testEnv, v string) { w.cluster.Endpoints[0].Hostname = v },
	"hcm local-reply-config": func(w *testEnv, v string) { // v is a local_reply_config in JSON
		c := &hcmv3.LocalReplyConfig{}
		err := protojson.Unmarshal([]byte(v), c)
		if err == nil {
			w.httpManager.LocalReplies, _, err = localreply.Compile(c, route.Options{})
		}
		if err != nil {
			w.t.Fatal(err)
		}
	},
	"cluster connect-timeout": func(w *testEnv, v string) { w.cluster.ConnectTimeout = mustParseDuration(v) },
	"cluster no-endpoints":    func(w *testEnv, _ string) { w.cluster.Endpoints = nil },
	"hcm protocol": func(w *testEnv, v string) {
		w.clientUsesHTTP2 = v != "HTTP/1.1"
		w.onHBONEPort = v == "HBONE"
	},
	"hcm request-headers-timeout": func(w *testEnv, v string) {
		w.httpManager.RequestHeadersTimeout = mustParseDuration(v)
	},
	"hcm max-requests": func(w *testEnv, v string) {
		n, _ := strconv.Atoi(v)
		w.httpManager.Lifetime.MaxRequests = uint32(n)
	},
	"hcm max-connection-duration": func(w *testEnv, v string) { w.httpManager.Lifetime.Duration = mustParseDuration(v) },
	"hcm idle-timeout": func(w *testEnv, v string) {
		w.httpManager.IdleTimeout = mustParseDuration(v)
		w.httpManager.DrainTimeout = 5 * time.Second
	},
	"hcm generate-request-id": func(w *testEnv, v string) {
		w.httpManager.GenerateRequestID = true
		w.httpManager.PreserveRequestID = v == "if-none"
	},
	"hcm forward-client-cert": func(w *testEnv, _ string) {
		w.httpManager.ClientCert = hcmv3.HttpConnectionManager_FORWARD_ONLY
	},
	"hcm memory-exhausted": func(w *testEnv, _ string) { w.memoryExhausted = true },
	"hcm tls":              func(w *testEnv, _ string) { w.usesTLS = true },
	"hcm config-error":     func(w *testEnv, v string) { w.chain.ConfigErr = errors.New(v) },
	"hcm allow-connect":    func(w *testEnv, _ string) { w.httpManager.HTTP2.AllowConnect = true },
	"cluster http2":        func(w *testEnv, _ string) { w.cluster.Protocol = compiled.UpstreamHTTP2 },
	"cluster max-pending": func(w *testEnv, v string) { // one connection, v pending requests
		n, _ := strconv.Atoi(v)
		w.cluster.CircuitBreakers.MaxConnections = 1
		w.cluster.CircuitBreakers.MaxPending = uint32(n)
	},
	"cluster failover-endpoint": func(w *testEnv, _ string) { // a second endpoint at the next priority
		w.cluster.Endpoints = append(w.cluster.Endpoints, &compiled.Endpoint{
			Key:         "failover",
			DisplayName: "failover",
			Address:     netip.MustParseAddrPort("10.0.0.3:80"),
			Weight:      1,
			Priority:    1,
		})
	},
	// This adds an endpoint with the same priority, which receives every tenth
	// request.
	"cluster second-endpoint": func(w *testEnv, _ string) {
		w.cluster.LB.Policy = compiled.RoundRobin
		w.cluster.Endpoints[0].Weight = 9
		w.cluster.Endpoints = append(w.cluster.Endpoints, &compiled.Endpoint{
			Key:         "failover",
			DisplayName: "failover",
			Address:     netip.MustParseAddrPort("10.0.0.3:80"),
			Weight:      1,
		})
	},
	"cluster internal-listener": func(w *testEnv, v string) { // an internal listener
		w.cluster.InternalListener = &compiled.InternalListener{Name: v}
		if v == "refused" {
			w.cluster.InternalListener.ConfigErr = errors.New("a matcher that is not known")
		}
	},
	"cluster dynamic-dns": func(w *testEnv, v string) { // dynamic DNS with up to v cached names
		n, _ := strconv.Atoi(v)
		w.cluster.Endpoints = nil
		w.cluster.DynamicDNS = &compiled.DynamicDNS{HostWildcard: "*.example", MaxNames: n}
	},
	// After two consecutive connect failures.
	"cluster eject-on-connect-failure": func(w *testEnv, _ string) {
		w.cluster.Outlier = &compiled.OutlierDetection{
			SplitLocalOrigin:              true,
			ConsecutiveLocalOriginFailure: 2,
			EnforceLocalOrigin:            100,
			Interval:                      time.Minute,
			BaseEjectionTime:              time.Minute,
			MaxEjectionPercent:            100,
		}
	},
	"cluster eject-on-5xx": func(w *testEnv, _ string) { // after one failure
		w.cluster.Outlier = &compiled.OutlierDetection{
			Consecutive5xx:        1,
			EnforceConsecutive5xx: 100,
			Interval:              time.Minute,
			BaseEjectionTime:      time.Minute,
			MaxEjectionPercent:    100,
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
