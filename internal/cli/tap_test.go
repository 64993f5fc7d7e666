package cli

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

func TestTapColors(t *testing.T) {
	const red, yellow = "\x1b[31m", "\x1b[33m"
	for _, c := range []struct {
		request tap.Request
		want    string
	}{
		{tap.Request{Status: 200, Verdict: "allowed", Path: "/" + red}, ""},
		{tap.Request{Status: 404}, ""},
		{tap.Request{Status: 403, Verdict: "denied"}, yellow},
		{tap.Request{Status: 403, Verdict: "denied", Cause: "ext_authz_error"}, red},
		{tap.Request{Status: 503, Cause: "no_endpoints"}, red},
		{tap.Request{Status: 200, FailedOpen: "the script failed"}, red},
	} {
		message := &admin.TapStreamMessage{Request: &c.request}
		want := formatTapLine(message, true, false)
		if strings.Contains(want, "\x1b") {
			t.Errorf("the line without color is %q, want no escape sequence", want)
		}
		if c.want != "" {
			want = c.want + strings.TrimSuffix(want, "\n") + "\x1b[0m\n"
		}
		if got := formatTapLine(message, true, true); got != want {
			t.Errorf("the line with color is %q, want %q", got, want)
		}
	}
}

func TestTapTellsMalformedRequestFromTCP(t *testing.T) {
	for want, request := range map[string]tap.Request{
		" HTTP :0 from : 400 ":   {Status: 400, Flags: "DPE"},
		" HTTP :0 from : DPE ":   {Protocol: "HTTP/2", Flags: "DPE"},
		" TCP :0 from : closed ": {},
	} {
		got := formatTapLine(&admin.TapStreamMessage{Request: &request}, false, false)
		if !strings.Contains(got, want) {
			t.Errorf("the line is %q, want it to contain %q", got, want)
		}
	}
}
