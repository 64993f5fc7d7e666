package extension

import (
	"log/slog"
	"net/http"
	"runtime/debug"
	"testing"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// BenchmarkExtensions measures an extension that reads one request header and
// sets another.
func BenchmarkExtensions(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // a waypoint collects garbage as rarely
	for name, e := range map[string]extend.Extension{
		"middleware": extend.Middleware("a", func(struct{}) func(http.Handler) http.Handler {
			return func(next http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					r.Header.Set("X-Tenant", r.Header.Get("X-Who"))
					next.ServeHTTP(w, r)
				})
			}
		}),
		"filter": extend.Filter("a", func(struct{}) extend.Hooks {
			return extend.Hooks{Request: func(r *extend.Request) *extend.Reply {
				r.SetHeader("x-tenant", r.Header("x-who"))
				return nil
			}}
		}),
	} {
		b.Run(name, func(b *testing.B) {
			f, err := New("a", "a", e, nil, slog.New(slog.DiscardHandler))
			if err != nil {
				b.Fatal(err)
			}
			x := filtertest.New("GET", "/cart?id=1", "accept: */*", "user-agent: curl/8", "x-who: a",
				"x-request-id: 4cf5f2b6-1f0d-4b0b-8a52-b2b8b2f4a2f4")
			x.Conn.RemoteAddrString = "10.0.0.1:4321"
			b.ReportAllocs()
			for b.Loop() {
				x.Request.Fields.DelByName("x-tenant")
				if f.Request(x) != filter.Continue {
					b.Fatal("Request() stopped, want Continue")
				}
				if r, ok := f.(filter.ResponseFilter); ok {
					x.Response = &message.Head{Status: 200}
					r.Response(x)
					x.Response = nil
				}
				filtertest.GetFakeCallbacks(x).EndRequest()
			}
		})
	}
}
