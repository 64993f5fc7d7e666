package load

import (
	"testing"
	"time"
)

func TestParseWrkOutput(t *testing.T) {
	wrk := Wrk{MinBodyLength: 500}
	const before = "Running 1s test @ http://127.0.0.1:1/\n  4 threads and 200 connections\nRequests/sec: 1\n"
	r, err := wrk.parseOutput(before + "figures 1000 2000000 600000 0 0 150 900 1200\n")
	if err != nil {
		t.Fatal(err)
	}
	if r.RequestCount != 1000 {
		t.Errorf("RequestCount = %d, want 1000", r.RequestCount)
	}
	if got := r.RequestsPerSecond(); got != 500 {
		t.Errorf("RequestsPerSecond() = %v, want 500", got)
	}
	if got := r.Latency.Quantile(0.99); got != 900*time.Microsecond {
		t.Errorf("p99 = %v, want 900µs", got)
	}
	if got := r.Latency.Quantile(0.999); got != 1200*time.Microsecond {
		t.Errorf("p99.9 = %v, want 1.2ms", got)
	}
	for name, out := range map[string]string{
		"nothing":         before,
		"failed":          before + "figures 1000 2000000 600000 1 0 150 900 1200\n",
		"an error's code": before + "figures 1000 2000000 600000 0 1 150 900 1200\n",
		"short responses": before + "figures 1000 2000000 400000 0 0 150 900 1200\n",
	} {
		if _, err := wrk.parseOutput(out); err == nil {
			t.Errorf("%s: parseOutput() succeeded, want an error", name)
		}
	}
}
