package httpauthz_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
)

const nestedPayload = `{"exp":4102444800,"iat":1700000000,"auth_time":1700000000,"jti":"6f1c2d3e-0000-4000-8000-0123456789ab","iss":"a",` +
	`"aud":["shop","account"],"sub":"0b1c2d3e-0000-4000-8000-0123456789ab","typ":"Bearer","azp":"web","sid":"1c1c2d3e-0000-4000-8000-0123456789ab",` +
	`"acr":"1","allowed-origins":["https://shop.example"],"realm_access":{"roles":["default-roles-shop","offline_access","uma_authorization"]},` +
	`"resource_access":{"account":{"roles":["manage-account","manage-account-links","view-profile"]},"shop":{"roles":["buyer"]}},` +
	`"scope":"openid profile email","email_verified":true,"name":"Test User","groups":["staff"],"preferred_username":"test",` +
	`"given_name":"Test","family_name":"User","email":"test@shop.example","id":1234567890123456789,"orgs":[{"name":"shop"}],"tags":[]}`

func TestHandlersGetOwnCopiesOfClaims(t *testing.T) {
	var want map[string]any
	if err := json.Unmarshal([]byte(nestedPayload), &want); err != nil {
		t.Fatal(err)
	}
	want["id"] = json.Number("1234567890123456789")

	handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		claims := authz.CallerFromContext(r.Context()).Claims
		if !reflect.DeepEqual(claims, want) {
			t.Errorf("claims = %v, want %v", claims, want)
			return
		}
		claims["sub"] = "changed"
		claims["groups"].([]any)[0] = "changed"
		claims["realm_access"].(map[string]any)["roles"].([]any)[0] = "changed"
		claims["orgs"].([]any)[0].(map[string]any)["name"] = "changed"
	})
	server := httpauthz.Options{Log: quietLoader.Log}.Middleware(handler, allowAllWith(t, inlineRule(t, "a", "")))
	token := signed(t, nestedPayload)
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for range 3 {
				w := httptest.NewRecorder()
				server.ServeHTTP(w, requestWithToken("/", token))
				if w.Code != http.StatusOK {
					t.Errorf("got status %d, want 200", w.Code)
				}
			}
		})
	}
	clients.Wait()
}
