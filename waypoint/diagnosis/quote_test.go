package diagnosis

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestTokenReasonKeepsWordsThatTheRequestRepeats(t *testing.T) {
	const reason = `Jwt is expired; issuer "https://login.example.com/realms/prod"`
	request := &message.Head{Path: "/orders?status=expired"}
	request.Fields.Append("referer", "https://login.example.com/")
	fl := Failure{Cause: failures.TokenRefused, Record: &telemetry.Record{}, Request: request, Detail: reason}
	if got := fl.DiagnoseFailure().Said; got != reason {
		t.Errorf("reason = %q, want %q", got, reason)
	}
}
