//go:build !basicauth

// This is the Go test plugin. A request's x-do header selects the plugin's
// action, in the form "action:argument".
package main

import (
	"strings"
	"unsafe"
)

const (
	responseHeaders = 2
	callHeaders     = 6
	requestBody     = 0
	responseBody    = 1
	callBody        = 4
	grpcBody        = 5
)

var (
	todo  = map[uint32]string{} // x-do value by request ID
	calls = map[uint32]uint32{} // request ID by call token
)

//go:wasmexport proxy_on_configure
func configure(id, size uint32) uint32 {
	if body(7, size) != "hello" {
		return 0
	}
	return 1
}

//go:wasmexport proxy_on_request_headers
func onRequest(id, count, end uint32) uint32 {
	do, _ := header(requestHeaders, "x-do")
	todo[id] = do
	what, rest, _ := strings.Cut(do, ":")
	switch what {
	case "add":
		addHeader(requestHeaders, "x-a", "added")
	case "replace":
		proxyReplaceValue(requestHeaders, at("x-a"), 3, at("replaced"), 8)
	case "remove":
		proxyRemoveValue(requestHeaders, at("x-a"), 3)
	case "missing":
		if _, there := header(requestHeaders, "x-missing"); !there {
			addHeader(requestHeaders, "x-there", "no")
		}
	case "deny":
		respond(403, "no\n", "x-by", "plugin")
		return pauses
	case "property":
		path := strings.ReplaceAll(rest, ".", "\x00")
		var p, n uint32
		if proxyGetProperty(at(path), uint32(len(path)), unsafe.Pointer(&p), unsafe.Pointer(&n)) == 0 {
			addHeader(requestHeaders, "x-property", take(p, n))
		}
	case "count":
		var metric uint32
		proxyDefineMetric(0, at("go_requests"), 11, unsafe.Pointer(&metric))
		proxyIncrementMetric(metric, 3)
	case "share":
		proxySetShared(at("k"), 1, at(rest), uint32(len(rest)), 0)
		var p, n, cas uint32
		proxyGetShared(at("k"), 1, unsafe.Pointer(&p), unsafe.Pointer(&n), unsafe.Pointer(&cas))
		addHeader(requestHeaders, "x-shared", take(p, n))
	case "call":
		h := pairs(":method", "POST", ":path", rest, ":authority", "service", "x-sent", "yes")
		var token uint32
		if proxyHTTPCall(at("service"), 7, at(h), uint32(len(h)), at("question"), 8, nil, 0, 20000,
			unsafe.Pointer(&token)) == 0 {
			calls[token] = id
			return pauses
		}
	case "check", "forget": // unary gRPC health check; field 1 is the name
		m := "\n" + string(rune(len(rest))) + rest
		var token uint32
		if proxyGRPCCall(at("health"), 6, at(health), uint32(len(health)), at("Check"), 5, nil, 0, at(m),
			uint32(len(m)), 20000, unsafe.Pointer(&token)) == 0 {
			if calls[token] = id; what == "check" {
				return pauses
			}
			addHeader(requestHeaders, "x-forgotten", string(rune('0'+proxyGRPCCancel(token))))
		}
	case "watch", "once": // streaming check, until the first response
		m := "\n" + string(rune(len(rest))) + rest
		var token uint32
		if proxyGRPCStream(at("health"), 6, at(health), uint32(len(health)), at("Watch"), 5, nil, 0,
			unsafe.Pointer(&token)) == 0 {
			calls[token] = id
			proxyGRPCSend(token, at(m), uint32(len(m)), 1)
			return pauses
		}
	case "log":
		logText(rest)
	}
	return goesOn
}

//go:wasmexport proxy_on_http_call_response
func onAnswer(root, token, count, size, trailers uint32) {
	id := calls[token]
	delete(calls, token)
	status, _ := header(callHeaders, ":status")
	text := body(callBody, size)
	proxySetContext(id)
	if status != "200" {
		respond(403, text, "x-status", status)
		return
	}
	addHeader(requestHeaders, "x-answer", strings.TrimSpace(text))
	proxyContinue(0)
}

const health = "grpc.health.v1.Health"

//go:wasmexport proxy_on_grpc_receive
func onMessage(root, token, size uint32) {
	id := calls[token]
	text := body(grpcBody, size)
	proxySetContext(id)
	for i := range text {
		addHeader(requestHeaders, "x-message", string(rune('0'+text[i])))
	}
	if delete(calls, token); strings.HasPrefix(todo[id], "watch") {
		addHeader(requestHeaders, "x-cancelled", string(rune('0'+proxyGRPCCancel(token))))
	}
	proxyContinue(0)
}

//go:wasmexport proxy_on_grpc_close
func onEnd(root, token, status uint32) {
	id, waits := calls[token]
	if delete(calls, token); waits {
		proxySetContext(id)
		respond(403, "ended\n", "x-status", string(rune('0'+status)))
	}
}

//go:wasmexport proxy_on_request_body
func onRequestBody(id, size, end uint32) uint32 {
	if todo[id] != "request-body" {
		return goesOn
	}
	if end == 0 {
		return pauses
	}
	setBody(requestBody, size, strings.ToUpper(body(requestBody, size)))
	return goesOn
}

//go:wasmexport proxy_on_response_headers
func onResponse(id, count, end uint32) uint32 {
	switch todo[id] {
	case "response":
		addHeader(responseHeaders, "x-from", "plugin")
	case "response-body":
		proxyRemoveValue(responseHeaders, at("content-length"), 14)
	}
	return goesOn
}

//go:wasmexport proxy_on_response_body
func onResponseBody(id, size, end uint32) uint32 {
	if todo[id] != "response-body" {
		return goesOn
	}
	if end == 0 {
		return pauses
	}
	setBody(responseBody, size, "<"+body(responseBody, size)+">")
	return goesOn
}

//go:wasmexport proxy_on_done
func done(id uint32) uint32 { return 1 }

//go:wasmexport proxy_on_delete
func forget(id uint32) { delete(todo, id) }
