//go:build basicauth

// This plugin accepts the same configuration as the plugin in Istio's task for
// waypoints, github.com/istio-ecosystem/wasm-extensions/extensions/basic_auth.
// It implements only the features that the task needs.
package main

import (
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"
)

type rule struct {
	Prefix      string
	Methods     []string `json:"request_methods"`
	Credentials []string // base64, or plain "user:password"
}

var rules []rule

//go:wasmexport proxy_on_configure
func configure(id, size uint32) uint32 {
	var config struct {
		Rules []rule `json:"basic_auth_rules"`
	}
	if json.Unmarshal([]byte(body(7, size)), &config) != nil {
		return 0
	}
	for _, r := range config.Rules {
		for i, c := range r.Credentials {
			if strings.Contains(c, ":") {
				r.Credentials[i] = base64.StdEncoding.EncodeToString([]byte(c))
			}
		}
	}
	rules = config.Rules
	return 1
}

//go:wasmexport proxy_on_request_headers
func onRequest(id, count, end uint32) uint32 {
	path, _ := header(requestHeaders, ":path")
	method, _ := header(requestHeaders, ":method")
	sent, _ := header(requestHeaders, "authorization")
	for _, r := range rules {
		if strings.HasPrefix(path, r.Prefix) && slices.Contains(r.Methods, method) &&
			!slices.Contains(r.Credentials, strings.TrimPrefix(sent, "Basic ")) {
			respond(401, "", "www-authenticate", `Basic realm="istio"`)
			return pauses
		}
	}
	return goesOn
}

//go:wasmexport proxy_on_done
func done(id uint32) uint32 { return 1 }
