//go:build envoy && sweep

package fake

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A seed is a working mesh, with requests to compare and edits to try.
type seed struct {
	*fixture
	name, manifests string
	probes          []*fixtureRequest
	variants        []variant
}

// sweepSeeds returns telemetry settings, which few fixtures have, and then the
// fixtures. Those with the most settings come first, so that few meshes start.
func sweepSeeds() (seeds []*seed) {
	slow := regexp.MustCompile(`envoy=|do-|patience|meanwhile|aside|after=|repeat=|as=|recv="\||^WS|^TCP \w+ `)
	for _, path := range testutil.Must(filepath.Glob("testdata/*.txt")) {
		s := &seed{fixture: testutil.Must(readFixture(path)), name: strings.TrimSuffix(filepath.Base(path), ".txt")}
		for _, section := range s.sections {
			if section.name == "manifests" {
				s.manifests = section.text
			} else if section.name != "requests" {
				break
			}
			for _, r := range section.requests {
				if !slow.MatchString(r.sourceText) && len(s.probes) < 16 {
					s.probes = append(s.probes, r)
				}
			}
		}
		broken := regexp.MustCompile(`EnvoyFilter|nodeName|frozen|\{closed\}|none\.wasm`).MatchString(s.manifests) ||
			strings.HasPrefix(s.name, "failure-")
		if !broken && (s.skipEnvoyReason == "" || s.name == "plugin-rejects-update") {
			s.manifests = strings.ReplaceAll(s.manifests, "file://testdata", "file://"+testutil.Must(filepath.Abs("testdata")))
			seeds = append(seeds, s)
		}
	}
	slices.SortStableFunc(seeds, func(a, b *seed) int {
		return strings.Count(b.manifests+b.meshConfig, ":") - strings.Count(a.manifests+a.meshConfig, ":")
	})
	var first []*seed
	add := func(name, meshConfig, telemetry string) {
		s := &seed{name: name, fixture: &fixture{meshConfig: strings.NewReplacer(
			"SERVICE", "service: echo.default.svc.cluster.local, port: 82",
			"HEADERS", "[{name: a, value: b}, {name: c, envName: HOME}]").Replace(meshConfig)}}
		if telemetry != "" {
			s.manifests = "{apiVersion: telemetry.istio.io/v1, kind: Telemetry, metadata: {name: t, namespace: istio-system}, spec: {" + telemetry + "}}"
		}
		first = append(first, s)
	}
	const tags = `l: {literal: {value: v}}, e: {environment: {name: E, defaultValue: d}}, h: {header: {name: h, defaultValue: d}}`
	add("mesh", `{accessLogFile: /dev/null, accessLogEncoding: TEXT, accessLogFormat: "%RESPONSE_CODE%", enableTracing: true,
 defaultConfig: {tracing: {sampling: 100, maxPathTagLength: 9, customTags: {`+tags+`}}}}`,
		`metrics: [{providers: [{name: prometheus}], reportingInterval: 5s, overrides: [{match: {metric: REQUEST_COUNT, mode: SERVER},
 tagOverrides: {a: {operation: UPSERT, value: request.host}, source_app: {operation: REMOVE}}}, {match: {customMetric: m}, disabled: true}]}]`)
	for i, p := range []string{
		`opentelemetry: {SERVICE, maxTagLength: 9, http: {path: /v1/traces, timeout: 5s, headers: HEADERS}, resourceDetectors: {environment: {}}}`,
		`opentelemetry: {SERVICE, grpc: {timeout: 5s, initialMetadata: HEADERS}}`,
		`opentelemetry: {SERVICE, http: {path: /t, timeout: 5s}, dynatraceSampler: {tenant: t, clusterId: 1, httpService: {SERVICE, http: {path: /s, timeout: 5s, headers: HEADERS}}}}`,
		`zipkin: {SERVICE, maxTagLength: 9, path: /api/v2/spans, timeout: 5s, headers: HEADERS}`,
		`datadog: {SERVICE, maxTagLength: 9}`, `skywalking: {SERVICE, accessToken: t}`, // lightstep crashes istiod
	} {
		add(fmt.Sprint("tracing-", i), "extensionProviders: [{name: p, "+p+"}]",
			`tracing: [{providers: [{name: p}], randomSamplingPercentage: 100, customTags: {`+tags+`, f: {formatter: {value: "%PROTOCOL%"}}}}]`)
	}
	for i, p := range []string{
		`envoyFileAccessLog: {path: /dev/null, logFormat: {text: "%RESPONSE_CODE%"}}`,
		`envoyFileAccessLog: {path: /dev/null, logFormat: {labels: {code: "%RESPONSE_CODE%"}}}`,
		`envoyHttpAls: {SERVICE, logName: l, filterStateObjectsToLog: [a], additionalRequestHeadersToLog: [a]}`,
		`envoyTcpAls: {SERVICE, logName: l, filterStateObjectsToLog: [a]}`,
		`envoyOtelAls: {SERVICE, logName: l, logFormat: {text: "%RESPONSE_CODE%", labels: {code: "%RESPONSE_CODE%"}}}`,
	} {
		add(fmt.Sprint("logs-", i), "extensionProviders: [{name: p, "+p+"}]",
			`accessLogging: [{providers: [{name: p}], filter: {expression: "response.code >= 200"}}]`)
	}
	return append(first, seeds...)
}

// A template is a spec in which VALUE stands for each of values. The first one works.
type template struct {
	kind, name, spec string
	values           []string
}

func (h template) with(value string) string {
	text := "{" + strings.ReplaceAll(h.spec, "VALUE", value) + "}"
	if group := map[string]string{
		"HTTPRoute": "gateway.networking.k8s.io", "VirtualService": "networking.istio.io", "DestinationRule": "networking.istio.io",
		"Telemetry": "telemetry.istio.io", "RequestAuthentication": "security.istio.io",
	}[h.kind]; group != "" {
		text = fmt.Sprintf("{apiVersion: %s/v1, kind: %s, metadata: {name: x, namespace: default}, spec: %s}", group, h.kind, text)
	}
	return string(testutil.Must(yaml.YAMLToJSON([]byte(text))))
}

const (
	sweepRoute = `parentRefs: [{kind: Service, group: "", name: echo}], rules: [{backendRefs: [{name: echo-v1, port: 80}], `
	sweepVS    = `hosts: [echo.default.svc.cluster.local], http: [{route: [{destination: {host: echo-v1.default.svc.cluster.local, port: {number: 80}}}], `
)

func quoted(format, words string) (out []string) {
	for _, w := range strings.Fields(words) {
		out = append(out, toJSON(fmt.Sprintf(format, w)))
	}
	return out
}

// templates has values that people write, and that no single edit produces.
var templates = []template{
	{"VirtualService", "header", sweepVS + `headers: {request: {set: {x-a: VALUE}}}}]`, quoted("%%%s%%", `PROTOCOL
 DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT DOWNSTREAM_PEER_URI_SAN DOWNSTREAM_PEER_SUBJECT DOWNSTREAM_PEER_CERT
 DOWNSTREAM_PEER_FINGERPRINT_256 DOWNSTREAM_PEER_CERT_V_END DOWNSTREAM_TLS_VERSION HOSTNAME START_TIME(%s.%3f)
 REQ(x-a?x-b):5 REQUEST_HEADER(x-a) UPSTREAM_REMOTE_ADDRESS UPSTREAM_METADATA(["istio","workload"])
 UPSTREAM_METADATA(istio:workload) DYNAMIC_METADATA(["a","b"]) DYNAMIC_METADATA(a:b) PER_REQUEST_STATE(a)
 FILTER_STATE(a:PLAIN) ENVIRONMENT(HOME) TRACE_ID UNIQUE_ID STREAM_ID CEL(request.host) REQ_WITHOUT_QUERY(:path)
 PATH(NQ) QUERY_PARAM(a) METADATA(ROUTE:a) TLS_JA3_FINGERPRINT
 COMMON_DURATION(DS_RX_BEG:US_RX_BEG:ms) RESPONSE_FLAGS REQUESTED_SERVER_NAME CLIENT_IP`)},
	{"VirtualService", "option", sweepVS + `VALUE}]`, []string{`name: a`,
		`headers: {response: {set: {content-security-policy: "default-src 'self'\n"}}}`, `headers: {response: {set: {link: "/a%20b%20c"}}}`,
		`headers: {request: {remove: [Host]}}`, `headers: {request: {set: {":path": /a}}}`, `headers: {response: {set: {":status": "200"}}}`,
		`headers: {request: {set: {"x a": b}}}`, `headers: {request: {set: {"x-a:": b}}}`, `headers: {response: {set: {x-a: "é"}}}`,
		`rewrite: {uriRegexRewrite: {match: "^/(.*)", rewrite: "/\\2"}}`, `rewrite: {uriRegexRewrite: {match: "^/(.*)", rewrite: "/$1"}}`,
		`rewrite: {uriRegexRewrite: {match: "^/(.*)", rewrite: "\\/a\\/\\1"}}`, `rewrite: {uriRegexRewrite: {rewrite: /a}}`,
		`retries: {attempts: 2, backoff: 0s}`, `retries: {attempts: 2, retryOn: "5xx, reset"}`, `corsPolicy: {allowOrigins: [{regex: "*"}]}`,
		`corsPolicy: {allowOrigin: [""]}`, `fault: {abort: {httpStatus: 600, percentage: {value: 0}}}`, `fault: {abort: {grpcStatus: OK}}`,
		`match: [{uri: {prefix: /}}, {headers: {a: {prefix: ""}}}]`, `match: [{uri: {prefix: /}}, {authority: {prefix: ""}}]`,
	}},
	{"HTTPRoute", "rule", sweepRoute + `VALUE}]`, []string{`name: a`,
		`filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: link, value: "</a%20b.css>; rel=preload"}]}}]`,
		`filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: content-security-policy, value: "default-src 'self'\n"}]}}]`,
		`filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [Host]}}]`,
		`filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Host, value: a.example}]}}]`,
		`matches: [{}, {path: {type: RegularExpression, value: "/(?!admin).*"}}]`, `matches: [{}, {path: {type: RegularExpression, value: "/api/**"}}]`,
		`retry: {attempts: 2, backoff: 0s}`, `retry: {}`, `timeouts: {request: 0s, backendRequest: 0s}`, `sessionPersistence: {}`,
		`sessionPersistence: {sessionName: s, type: Header}`, `filters: [{type: CORS, cors: {}}]`, `filters: [{type: CORS, cors: {allowOrigins: ["*"]}}]`,
		`filters: [{type: URLRewrite, urlRewrite: {}}]`,
	}},
	{"DestinationRule", "policy", `host: echo.default.svc.cluster.local, trafficPolicy: {VALUE}`, []string{`loadBalancer: {simple: RANDOM}`,
		`loadBalancer: {consistentHash: {useSourceIp: true, maglev: {}}}`, `loadBalancer: {consistentHash: {useSourceIp: true, maglev: {tableSize: 1000}}}`,
		`loadBalancer: {consistentHash: {httpCookie: {name: a}}}`, `loadBalancer: {consistentHash: {httpCookie: {name: a, attributes: [{name: Secure}]}}}`,
		`loadBalancer: {consistentHash: {useSourceIp: false}}`, `loadBalancer: {warmup: {duration: 1s, minimumPercent: 0}}`,
	}},
	{"RequestAuthentication", "keys", `targetRefs: [{kind: Service, group: "", name: echo}], jwtRules: [{issuer: a, VALUE}]`, []string{
		`jwks: '{"keys":[{"kty":"oct","alg":"HS256","k":"YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXoxMjM0NTY"}]}'`, `jwks: '{"keys":[]}'`,
		`jwks: '{"kty":"oct","k":"YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXoxMjM0NTY"}'`, `jwks: '{"keys":[{"kty":"oct","alg":"A128KW","k":"YWJjZGVmZ2hpamtsbW5vcA"}]}'`,
	}},
	{"Telemetry", "spec", `VALUE`, []string{`metrics: []`,
		`metrics: [{providers: [{name: prometheus}], overrides: [{tagOverrides: {a-b: {value: "request.headers['a'].split(',')[0]"}}}]}]`,
		`accessLogging: [{providers: [{name: envoy}], filter: {expression: "[1,2].exists(x, x == response.code)"}}]`,
		`accessLogging: [{providers: [{name: envoy}], filter: {expression: "request.url_path.matches('(?!health)')"}}]`,
		`accessLogging: [{providers: [{name: stackdriver}]}]`, `metrics: [{providers: [{name: stackdriver}]}]`, `tracing: [{providers: [{name: envoy}]}]`,
	}},
	{"MeshConfig", "setting", `VALUE`, []string{`enableTracing: true`, `accessLogFile: /missing/directory/log`,
		`meshMTLS: {minProtocolVersion: TLSV1_3}`, `meshMTLS: {cipherSuites: [ECDHE-RSA-AES256-GCM-SHA384]}`, `tlsDefaults: {ecdhCurves: [P-384]}`,
		`defaultHttpRetryPolicy: {attempts: 2, backoff: 0s}`, `defaultConfig: {privateKeyProvider: {cryptomb: {pollDelay: 10ms}}}`,
		`accessLogFile: /dev/null, accessLogFormat: "%TYPO%"`, `accessLogFile: /dev/null, accessLogFormat: "%REQ%"`,
		`accessLogFile: /dev/null, accessLogFormat: "%CEL(1 +)%"`,
		`meshMTLS: {cipherSuites: [ECDHE-RSA-AES256-GCM-SHA384, ECDHE-PSK-AES128-CBC-SHA]}`,
		`defaultConfig: {connectionSettings: {http2InitialStreamWindowSize: 32768}}`,
	}},
}
