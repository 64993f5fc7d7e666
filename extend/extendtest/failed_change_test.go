package extendtest_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/extend/extendtest"
)

// TestFailedChangeFailsRequest verifies that the client's own value does not reach
// the application if an extension cannot replace it.
func TestFailedChangeFailsRequest(t *testing.T) {
	hook := func(change func(*extend.Request)) extend.Extension {
		return extend.Filter("tenant", func(struct{}) extend.Hooks {
			return extend.Hooks{Request: func(r *extend.Request) *extend.Reply {
				defer func() { _ = recover() }() // must not hide the failure
				change(r)
				return nil
			}}
		})
	}
	middleware := func(change func(*http.Request)) extend.Extension {
		return extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			change(r)
			next.ServeHTTP(w, r)
		})
	}
	for name, extension := range map[string]extend.Extension{
		"SetHeader":        hook(func(r *extend.Request) { r.SetHeader("x-tenant", "eve\n") }),
		"AddHeader":        hook(func(r *extend.Request) { r.AddHeader("x-tenant", "eve\x00") }),
		"invalid name":     hook(func(r *extend.Request) { r.SetHeader("x-tenant ", "eve") }),
		"SetPath":          hook(func(r *extend.Request) { r.SetPath("/accounts/Ann Lee") }),
		"SetHost":          hook(func(r *extend.Request) { r.SetHost("eve\r") }),
		"Header.Set":       middleware(func(r *http.Request) { r.Header.Set("X-Tenant", "eve\n") }),
		"Method":           middleware(func(r *http.Request) { r.Method = "GET ALL" }),
		"Host":             middleware(func(r *http.Request) { r.Host = "eve\n" }),
		"RawQuery":         middleware(func(r *http.Request) { r.URL.RawQuery = "user=Ann Lee" }),
		"SetHeader via Of": middleware(func(r *http.Request) { extend.Of(r).SetHeader("x-tenant", "guest") }),
		"DelHeader via Of": middleware(func(r *http.Request) { extend.Of(r).DelHeader("x-tenant") }),
	} {
		t.Run(name, func(t *testing.T) {
			h := extendtest.Handler(t, extension, "", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				t.Errorf("the application got %s with x-tenant %q", r.URL, r.Header.Get("X-Tenant"))
			}))
			r := httptest.NewRequest(http.MethodGet, "/", nil)
			r.Header.Set("X-Tenant", "admin")
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			if w.Code != http.StatusInternalServerError {
				t.Errorf("status = %d, want 500", w.Code)
			}
		})
	}
}

// TestInvalidResponseHeaderFailsRequest verifies that no response goes out without a
// header that an extension has set.
func TestInvalidResponseHeaderFailsRequest(t *testing.T) {
	extensions := func(header http.Header) map[string]extend.Extension {
		middleware := func(respond func(http.Handler, http.ResponseWriter, *http.Request)) extend.Extension {
			return extensionFromFunc(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				maps.Copy(w.Header(), header)
				w.Header().Set(http.TrailerPrefix+"X-Sum", "1") // not an invalid name
				respond(next, w, r)
			})
		}
		return map[string]extend.Extension{
			"unwrapped writer": middleware(http.Handler.ServeHTTP),
			"wrapped writer": middleware(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				next.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
			}),
			"TimeoutHandler": middleware(func(next http.Handler, w http.ResponseWriter, r *http.Request) {
				http.TimeoutHandler(next, time.Hour, "").ServeHTTP(w, r)
			}),
			"own response": middleware(func(_ http.Handler, w http.ResponseWriter, _ *http.Request) {
				fmt.Fprint(w, "page")
			}),
			"hook's reply": extend.Filter("reply", func(struct{}) extend.Hooks {
				return extend.Hooks{Request: func(*extend.Request) *extend.Reply {
					return &extend.Reply{Status: http.StatusOK, Body: "page", Header: header}
				}}
			}),
		}
	}
	app := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "page") })
	for _, c := range []struct {
		header http.Header
		want   int
	}{
		{http.Header{"Cache-Control": {"no-store\nx: y"}}, http.StatusInternalServerError},
		{http.Header{"Cache-Control": {"no-store\n"}}, http.StatusOK},
		{http.Header{"Cache Control": {"no-store"}}, http.StatusInternalServerError},
		{http.Header{"": {"no-store"}}, http.StatusInternalServerError},
		{http.Header{"Cache-Control": {"no-store"}, "X-Name": {"Zoë\t", ""}, "Date": nil}, http.StatusOK},
		{http.Header{"Cache-Control": {"no-store"}, "Connection": {"close"}, "Host": {"a"}}, http.StatusOK},
	} {
		for name, extension := range extensions(c.header) {
			w := httptest.NewRecorder()
			extendtest.Handler(t, extension, "", app).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
			isServed := w.Body.String() == "page"
			if w.Code != c.want || isServed != (c.want == http.StatusOK) {
				t.Errorf("%s with %q: got %d %q, want %d", name, c.header, w.Code, w.Body, c.want)
			}
			if got := w.Header().Get("Cache-Control"); isServed && got != "no-store" {
				t.Errorf("%s with %q: Cache-Control = %q, want no-store", name, c.header, got)
			}
		}
	}
}
