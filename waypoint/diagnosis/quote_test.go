package diagnosis

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestTokenReasonKeepsWordsThatTheRequestRepeats(t *testing.T) {
	const reason = `Jwt is expired; issuer "https://login.example.com/realms/prod"`
	request := &message.Head{Path: "/orders?status=expired"}
	request.Fields.Append("referer", "https://login.example.com/")
	facts := Facts{Cause: failures.TokenRefused, Record: &telemetry.Record{}, Request: request, Detail: reason}
	if got := facts.DiagnoseFailure().Said; got != reason {
		t.Errorf("reason = %q, want %q", got, reason)
	}
}

// TestFailureHasNoCredentials covers the failures that ended a request and those
// that were retried, which /recent and the log show as they are.
func TestFailureHasNoCredentials(t *testing.T) {
	const secret = "SECRET0123456789"
	request := &message.Head{Path: "/orders?token=" + secret}
	for name, facts := range map[string]Facts{
		"detail":  {Cause: failures.FilterFailed, Detail: "bad " + secret, Request: request},
		"error":   {Cause: failures.FilterFailed, Err: errors.New("bad " + secret), Request: request},
		"removed": {Cause: failures.FilterFailed, Detail: "bad " + secret, Received: request},
	} {
		facts.Record = &telemetry.Record{}
		got := fmt.Sprintf("%+v", *facts.DiagnoseFailure())
		if strings.Contains(got, secret) || !strings.Contains(got, "bad") {
			t.Errorf("%s: failure = %s, want the message without the secret", name, got)
		}
	}
}
