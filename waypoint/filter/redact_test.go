package filter

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func headWith(path, name, value string) *message.Head {
	h := &message.Head{Path: path}
	h.Fields.Append(name, value)
	return h
}

type receivedCallbacks struct{ Callbacks }

func (receivedCallbacks) ReceivedHeaders() *message.Head { return headWith("/", "x-a", "received") }

func TestRedact(t *testing.T) {
	x := &Exchange{
		Callbacks: receivedCallbacks{},
		Request:   headWith("/?a=query", "x-forwarded-client-cert", "identity"),
		Response:  headWith("", "set-cookie", "cookie"),
	}
	x.Seen.AddTrailers(&headWith("", "x-a", "ignored").Fields) // no extension has run
	x.Remember(headWith("/?a=rewritten", "x-a", "removed"))
	x.Remember(headWith("", "grpc-message", "message"))
	x.Seen.AddTrailers(nil)
	x.Seen.AddTrailers(&headWith("", "x-a", "trailer").Fields)
	for _, value := range []string{"received", "query", "cookie", "rewritten", "removed", "trailer", "more"} {
		if got := x.Redact("bad "+value, headWith("", "x-a", "more")); got != "bad (redacted)" {
			t.Errorf("Redact() = %q, want the value removed", got)
		}
	}
	const kept = "identity message ignored"
	if got := x.Redact(kept); got != kept {
		t.Errorf("Redact() = %q, want %q", got, kept)
	}
}

func TestRedactorDoesNotGrow(t *testing.T) {
	x := &Exchange{}
	var trailers header.Fields
	trailers.Append("x-a", "trailer")
	for range 2 { // requests that reuse x
		x.Remember(&message.Head{})
		for range 3 {
			x.Seen.AddTrailers(&trailers)
		}
		if n := len(x.Seen.fields); n != 2 {
			t.Errorf("the Redactor has %d values, want the path and one trailer", n)
		}
		x.Reset()
	}
}
