package extendtest_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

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
