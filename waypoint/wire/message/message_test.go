package message

import (
	"errors"
	"fmt"
	"io"
	"testing"
)

func TestHeadReturnsPseudoHeaders(t *testing.T) {
	h := &Head{Method: "GET", Scheme: "http", Authority: "Host:80", Path: "/a?b"}
	h.Fields.Append("x-a", "1")
	h.Fields.Append("x-a", "2")
	for name, want := range map[string]string{
		":method": "GET", ":scheme": "http", ":authority": "Host:80", "host": "Host:80", ":path": "/a?b", "x-a": "1",
	} {
		if v, ok := h.Get(name); !ok || v != want {
			t.Errorf("Get(%q) = %q, %v, want %q, true", name, v, ok, want)
		}
	}
	if v, _ := h.NthHeaderValue("x-a", 1); v != "2" {
		t.Errorf(`NthHeaderValue("x-a", 1) = %q, want "2"`, v)
	}
	for _, name := range []string{":status", ":protocol", "x-b"} {
		if _, ok := h.Get(name); ok {
			t.Errorf("Get(%q) found a value, want none", name)
		}
	}
	if _, ok := h.NthHeaderValue(":path", 1); ok {
		t.Error(`NthHeaderValue(":path", 1) found a value, want none`)
	}

	var c Head
	c.CopyFrom(h)
	h.Fields.SetByName("x-a", "3")
	h.Reset()
	if v, _ := c.Get("x-a"); v != "1" {
		t.Errorf(`copy's x-a = %q, want "1"`, v)
	}
	if c.Path != "/a?b" {
		t.Errorf(`copy's path = %q, want "/a?b"`, c.Path)
	}
	if h.Method != "" {
		t.Errorf("original's method after Reset = %q, want none", h.Method)
	}
	if h.Fields.Len() != 0 {
		t.Errorf("original's headers after Reset = %v, want none", h.Fields.All())
	}
}

// TestIsRefusedStream verifies that only a request that the peer did not
// process is reported as safe to retry.
func TestIsRefusedStream(t *testing.T) {
	for want, e := range map[bool][]*ResetError{
		true:  {{Code: RefusedStream, ResetByPeer: true}, {Code: RefusedStream, ConnLost: true}},
		false: {{Code: RefusedStream}, {Code: Cancel, ResetByPeer: true}, {ConnLost: true, Cause: io.EOF}},
	} {
		for _, r := range e {
			if r.IsRefusedStream() != want {
				t.Errorf("IsRefusedStream(%v) = %v, want %v", r, !want, want)
			}
		}
	}
	err := fmt.Errorf("outer: %w", &ResetError{ConnLost: true, Cause: io.ErrUnexpectedEOF})
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Error("errors.Is(err, ErrUnexpectedEOF) = false, want the cause wrapped")
	}
	if AsMalformed(fmt.Errorf("x: %w", &MalformedError{Status: 400})).Status != 400 || AsMalformed(err) != nil {
		t.Error("AsMalformed() did not find the wrapped error or matched a reset, want only the former")
	}
}

func TestIsInformational(t *testing.T) {
	for status, want := range map[int]bool{99: false, 100: true, 101: false, 103: true, 199: true, 200: false} {
		if (&Head{Status: status}).IsInformational() != want {
			t.Errorf("IsInformational(%d) = %v, want %v", status, !want, want)
		}
	}
}
