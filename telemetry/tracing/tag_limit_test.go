package tracing

import (
	"strings"
	"testing"
)

func TestPathTagIsTruncated(t *testing.T) {
	p := NewProvider(testOptions(collectorDialerTo(startZipkin(t).Listener.Addr().String())))
	defer closeProvider(t, p)
	tracer := newTracer(t, p, strings.Replace(zipkinTracingJSON(""), "{", `{"max_path_tag_length": 4, `, 1))
	r := sampleTelemetryRecord()
	r.Path = "/orders/42"
	if got, want := tracer.urlTagValue(r, ""), r.Scheme+"://"+r.Authority+"/ord"; got != want {
		t.Errorf("http.url = %q, want %q", got, want)
	}
}
