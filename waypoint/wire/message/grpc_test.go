package message_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestGRPCStatusMessageAndContentType(t *testing.T) {
	for status, want := range map[int]int{
		400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14, 500: 2,
	} {
		if got := message.GRPCStatusFromHTTP(status); got != want {
			t.Errorf("GRPCStatusFromHTTP(%d) = %d, want %d", status, got, want)
		}
	}
	if got := message.EncodeGRPCMessage("a%b\nü~"); got != "a%25b%0A%C3%BC~" {
		t.Errorf("EncodeGRPCMessage() = %q, want %q", got, "a%25b%0A%C3%BC~")
	}
	for ct, want := range map[string]bool{
		"application/grpc": true, "application/grpc+proto": true, "application/grpc;x": true,
		"application/grpc-web": false, "text/plain": false,
	} {
		if message.IsGRPC(ct) != want {
			t.Errorf("IsGRPC(%q) = %v, want %v", ct, !want, want)
		}
	}
}
