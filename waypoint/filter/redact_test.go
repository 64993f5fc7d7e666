package filter

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestFailOpenReasonHasNoCredentials(t *testing.T) {
	const secret = "SECRET0123456789"
	x := &Exchange{Request: &message.Head{}, Record: &telemetry.Record{}}
	x.Request.Fields.Append("x-api-key", secret)
	x.RecordFailOpen(failures.FilterFailed, "bad key "+secret)
	if got := x.Record.Tolerated.Said; strings.Contains(got, secret) || !strings.Contains(got, "bad key") {
		t.Errorf("reason = %q, want the message without the secret", got)
	}
}
