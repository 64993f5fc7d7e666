package waypoint_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// An extensionFailure is one way in which an extension fails with a message that
// quotes a value. The extension removes the value first where it can.
type extensionFailure struct {
	filters   []proto.Message // in reverse order
	extension *extend.Extension
	want      string // in the log
	noBody    bool
}

func luaFailures(all map[string]extensionFailure) {
	const take = `local v = h:headers():get(%[1]q); h:headers():remove(%[1]q); `
	secret := fmt.Sprintf(take, "x-secret")
	for value, code := range map[string]string{
		"request header":  "request(h) " + secret,
		"query":           `request(h) local v = h:headers():get(":path"); h:headers():replace(":path", "/hello"); `,
		"added header":    "request(h) " + fmt.Sprintf(take, "x-added"),
		"streamed body":   "request(h) " + secret + "for _ in h:bodyChunks() do end; ",
		"buffered body":   "request(h) " + secret + "h:body(); ",
		"request trailer": `request(h) local v = h:trailers():get("x-sum"); h:trailers():remove("x-sum"); `,
		"response header": "response(h) " + fmt.Sprintf(take, "set-cookie"),
		"response body":   "response(h) " + secret + "for _ in h:bodyChunks() do end; ",
		"trailer":         `response(h) local v = h:trailers():get("x-sum"); h:trailers():remove("x-sum"); `,
	} {
		// An earlier filter can add a credential that the client has not sent.
		const add = `function envoy_on_request(h) h:headers():add("x-added", "MARK" .. "ER-added") end`
		for how, fail := range map[string]string{"error": `error("bad " .. v)`, "abort": `require(v)`} {
			all["Lua "+how+", "+value] = extensionFailure{
				filters: []proto.Message{luaFilterWithCode("function envoy_on_" + code + fail + " end"), luaFilterWithCode(add)},
				want:    "(redacted)",
			}
		}
	}
}

func wasmFailures(all map[string]extensionFailure) {
	policies := []wasmv3.FailurePolicy{wasmv3.FailurePolicy_FAIL_CLOSED, wasmv3.FailurePolicy_FAIL_OPEN}
	// See quote.wat for the letters.
	for _, config := range []string{"q1t", "q2e", "qct", "qco", "s2t", "sct", "b1t", "bct", "l2t"} {
		for _, policy := range policies {
			all["Wasm "+config+", "+policy.String()] = extensionFailure{
				filters: []proto.Message{pluginFilter("wat/quote.wasm", config, policy)},
				want:    "wasm log: panic: (redacted)",
			}
		}
	}
}

func goFailures(all map[string]extensionFailure) {
	add := func(name, want string, e extend.Extension) {
		plugin := pluginFilter("oci://gowaypoint.invalid/quote", "{}", wasmv3.FailurePolicy_FAIL_CLOSED)
		all["Go "+name] = extensionFailure{[]proto.Message{plugin}, &e, want, name == "middleware, body error"}
	}
	take := func(m extend.Message, name string) string {
		defer m.DelHeader(name)
		return "bad " + m.Header(name)
	}
	for name, hooks := range map[string]extend.Hooks{
		"request panic":  {Request: func(r *extend.Request) *extend.Reply { panic(take(r, "x-secret")) }},
		"error panic":    {Request: func(r *extend.Request) *extend.Reply { panic(errors.New(take(r, "cookie"))) }},
		"response panic": {Response: func(_ *extend.Request, r *extend.Response) { panic(take(r, "set-cookie")) }},
		"reply": {Request: func(r *extend.Request) *extend.Reply {
			return &extend.Reply{Status: http.StatusTooManyRequests, RateLimited: true, Why: take(r, "x-secret")}
		}},
	} {
		add("hook, "+name, "(redacted)", extend.Filter("quote", func(struct{}) extend.Hooks { return hooks }))
	}
	middleware := func(name, want string, handle func(http.Handler, http.ResponseWriter, *http.Request)) {
		add("middleware, "+name, want, newMiddlewareExtension("quote", handle))
	}
	middleware("panic after next", "bad (redacted)", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		secret := r.Header.Get("X-Secret")
		r.Header.Del("X-Secret")
		next.ServeHTTP(w, r)
		panic("bad " + secret)
	})
	for _, name := range []string{"Set-Cookie", http.TrailerPrefix + "X-Sum"} {
		middleware("panic with "+name, "(redacted)", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
			panic(fmt.Sprint("bad ", w.Header()[name]))
		})
	}
	for _, name := range []string{"X-Echo", http.TrailerPrefix + "X-Echo"} {
		const want = "set an invalid x-echo"
		middleware("invalid "+name, want, func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			w.Header().Set(name, r.Header.Get("X-Secret")+"\nx")
			next.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
		})
	}
	middleware("body error", "bad (redacted)", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		r.Body = io.NopCloser(iotest.ErrReader(errors.New("bad " + r.Header.Get("X-Secret"))))
		r.Header.Del("X-Secret")
		next.ServeHTTP(w, r)
	})
	middleware("body panic", "a value of type string", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
		r.Body = io.NopCloser(quotingReader(r.Header.Get("X-Secret")))
		next.ServeHTTP(w, r)
	})
}

type quotingReader string

func (r quotingReader) Read([]byte) (int, error) { panic(string(r)) }

// randomSecret returns a value with the marker, in the shape of a credential.
func randomSecret(r *rand.Rand) string {
	const alphabet = "abcdefghijklmnopqrstuvwxyz0123456789-._~"
	text := []byte("to" + secretMarker)
	for range r.IntN(1 << r.IntN(10)) {
		text = append(text, alphabet[r.IntN(len(alphabet))])
	}
	return fmt.Sprintf("%x%s", r.Uint32(), text)
}

// logOfRequest sends a request with random secrets through the extensions of f,
// and returns the process log once it has f.want.
func logOfRequest(t *testing.T, f extensionFailure, r *rand.Rand) string {
	m := editedMesh{newSampleMesh(t, removeRBACFilters)}
	var log testutil.Buffer
	m.logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	if f.extension != nil {
		m.extensions = append(m.extensions, *f.extension)
	}
	cookie, secret, sum := randomSecret(r), randomSecret(r), randomSecret(r)
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Set-Cookie", "session="+cookie)
		w.Header().Set("X-Secret", secret)
		w.Header().Set("Trailer", "X-Sum")
		fmt.Fprint(w, "body")
		w.Header().Set("X-Sum", sum)
	})
	m.editClusterHTTP1Options(func(o *upstreamv3.HttpProtocolOptions, _ *corev3.Http1ProtocolOptions) {
		// Only HTTP/2 carries trailers.
		o.UpstreamProtocolOptions = &upstreamv3.HttpProtocolOptions_UseDownstreamProtocolConfig{
			UseDownstreamProtocolConfig: &upstreamv3.HttpProtocolOptions_UseDownstreamHttpConfig{},
		}
	})
	m.setInline(f.filters...)
	m.startWaypoint()

	req, err := http.NewRequest(http.MethodPost, "http://helloworld/hello?code="+randomSecret(r), strings.NewReader("body"))
	testutil.NoError(t, err)
	req.Header.Set("X-Secret", randomSecret(r))
	req.Header.Set("Cookie", "id="+randomSecret(r))
	if f.noBody {
		req.Body = nil
		req.ContentLength = 0
	} else {
		req.Trailer = http.Header{"X-Sum": {randomSecret(r)}}
	}
	// Some failures reset the request.
	if resp, err := m.newHBONEClient("sleep").http2Client(httpServiceAddr).Do(req); err == nil {
		_, _ = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
	}
	log.WaitFor(t, f.want)
	return log.String()
}

// TestNoExtensionFailureRevealsCredentials is like
// [TestNoOutputRevealsCredentials] for the ways in which extensions fail.
func TestNoExtensionFailureRevealsCredentials(t *testing.T) {
	t.Parallel()
	all := map[string]extensionFailure{}
	luaFailures(all)
	wasmFailures(all)
	goFailures(all)
	for name, f := range all {
		if testing.Short() && (strings.HasPrefix(name, "Lua error") || strings.HasSuffix(name, "FAIL_OPEN")) {
			continue // their counterparts run the same code
		}
		for seed := range testutil.Scaled[uint64](3) {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				t.Parallel()
				for line := range strings.Lines(logOfRequest(t, f, rand.New(rand.NewPCG(seed, uint64(len(name)))))) {
					if strings.Contains(line, secretMarker) {
						t.Errorf("the log has a marker: %s", line)
					}
				}
			})
		}
	}
}

func TestExtensionsOwnLogLinesAreUnchanged(t *testing.T) {
	t.Parallel()
	for name, filter := range map[string]proto.Message{
		"Lua":           luaFilterWithCode(`function envoy_on_request(h) h:logErr(h:headers():get("x-secret")); error("x") end`),
		"Wasm, stderr":  pluginFilter("wat/quote.wasm", "q2-", wasmv3.FailurePolicy_FAIL_CLOSED),
		"Wasm, logging": pluginFilter("wat/quote.wasm", "qc-", wasmv3.FailurePolicy_FAIL_CLOSED),
	} {
		t.Run(name, func(t *testing.T) {
			f := extensionFailure{filters: []proto.Message{filter}, want: secretMarker}
			logOfRequest(t, f, rand.New(rand.NewPCG(1, 1)))
		})
	}
}
