package localreply

import (
	"testing"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestRewriteAppliesMappersAndFormats(t *testing.T) {
	const denied = `"filter": {"status_code_filter": {"comparison": {"op": "EQ", "value": {"default_value": 403, "runtime_key": "k"}}}}`
	for _, c := range []struct {
		name, config      string
		status            int // of the original reply, whose body is "no"
		want              int
		body, contentType string
	}{
		{"nothing is said", `{}`, 403, 403, "no", "text/plain"},
		{
			"another status and text", `{"mappers": [{` + denied +
				`, "status_code": 404, "body": {"inline_string": "no such page"}}]}`, 403, 404,
			"no such page", "text/plain",
		},
		{"for other answers", `{"mappers": [{` + denied + `, "status_code": 404}]}`, 503, 503, "no", "text/plain"},
		{
			"the first counts", `{"mappers": [{` + denied + `, "status_code": 401}, {` + denied +
				`, "status_code": 404}]}`, 403, 401, "no", "text/plain",
		},
		{
			"a page for all",
			`{"body_format": {"text_format_source": {"inline_string": "<p>%LOCAL_REPLY_BODY% %RESPONSE_CODE%</p>"}, "content_type": "text/html"}}`, 503, 503, "<p>no 503</p>", "text/html",
		},
		{
			"JSON", `{"body_format": {"json_format": {"why": "%LOCAL_REPLY_BODY%", "status": "%RESPONSE_CODE%"}}}`, 503,
			503, `{"status":503,"why":"no"}` + "\n", "application/json",
		},
		{
			"a page of its own", `{"mappers": [{` + denied +
				`, "body_format_override": {"text_format": "%RESPONSE_CODE%"}}], "body_format": {"text_format": "x"}}`,
			403, 403, "403", "text/plain",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			r, notes, err := Compile(filtertest.ParseJSON(t, &hcmv3.LocalReplyConfig{}, c.config), route.Options{})
			if err != nil || len(notes) > 0 {
				t.Fatalf("Compile(): warnings = %v, error = %v, want neither", notes, err)
			}
			h, rec := &message.Head{Status: c.status}, &telemetry.Record{}
			body := r.Rewrite(h, "no", rec)
			contentType, _ := h.Get("content-type")
			if h.Status != c.want {
				t.Errorf("status = %d, want %d", h.Status, c.want)
			}
			if body != c.body {
				t.Errorf("body = %q, want %q", body, c.body)
			}
			if contentType != c.contentType {
				t.Errorf("content-type = %q, want %q", contentType, c.contentType)
			}
			if rec.LocalReplyBody != "" {
				t.Errorf("record's LocalReplyBody = %q, want none", rec.LocalReplyBody)
			}
			if rec.ResponseCode != 0 {
				t.Errorf("record's ResponseCode = %d, want 0", rec.ResponseCode)
			}
			if rec.ResponseHeaders != nil {
				t.Errorf("record's ResponseHeaders = %v, want nil", rec.ResponseHeaders)
			}
		})
	}
}
