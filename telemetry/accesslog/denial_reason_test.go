package accesslog

import (
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

func TestDenialReasonIsAppended(t *testing.T) {
	text, err := format.Compile("%RESPONSE_CODE%\n", format.Options{})
	testutil.NoError(t, err)
	compileJSON := func(m map[string]any) format.Line {
		s, err := structpb.NewStruct(m)
		testutil.NoError(t, err)
		j, err := format.CompileJSON(s, format.Options{})
		testutil.NoError(t, err)
		return format.NewlineJSON(j)
	}
	object, empty := compileJSON(map[string]any{"code": "%RESPONSE_CODE%"}), compileJSON(nil)
	denied := telemetry.Authz{Verdict: &telemetry.Verdict{Policy: "none"}, Detail: `method is "POST"`}
	allowed := telemetry.Authz{Verdict: &telemetry.Verdict{Policy: "none", Allowed: true}}
	for _, c := range []struct {
		line  format.Line
		authz telemetry.Authz
		want  string
	}{
		{text, denied, "403 \"method is \\\"POST\\\"\"\n"},
		{text, allowed, "403 \"-\"\n"},
		{text, telemetry.Authz{}, "403 \"-\"\n"},
		{object, denied, `{"code":403,"authz_reason":"method is \"POST\""}` + "\n"},
		{object, allowed, `{"code":403}` + "\n"},
		{empty, denied, `{"authz_reason":"method is \"POST\""}` + "\n"},
	} {
		const before = "}{ what stands before"
		got := string(formatterWithDenialReason{c.line}.Append([]byte(before),
			&telemetry.Record{ResponseCode: 403, Authz: c.authz}))
		if got != before+c.want {
			t.Errorf("Append() = %q, want %q", got, c.want)
		}
	}
}
