package load

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
)

func TestCallerRejectsWrongResponses(t *testing.T) {
	call := &Call{WantBodySize: 200, WantEcho: "service route 1"}
	for name, change := range map[string]func(*callResponse){
		"correct":        func(*callResponse) {},
		"status":         func(r *callResponse) { r.status = "503" },
		"gRPC status":    func(r *callResponse) { r.grpcStatus = "14" },
		"other request":  func(r *callResponse) { r.echo = "service route 2" },
		"truncated body": func(r *callResponse) { r.body = r.body[:199] },
		"corrupt body":   func(r *callResponse) { r.body[150]++ },
	} {
		r := callResponse{status: "200", grpcStatus: "0", echo: call.WantEcho, body: backend.AppendBody(nil, 200, true)}
		change(&r)
		if err := r.check(call, true); (err == nil) != (name == "correct") {
			t.Errorf("%s: check returned %v, want an error only for a wrong response", name, err)
		}
	}
}
