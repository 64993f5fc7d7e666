package compressor

import (
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// FuzzAcceptEncoding verifies that the filter uses only an encoding that the
// client offers with a positive weight.
func FuzzAcceptEncoding(f *testing.F) {
	for _, accept := range []string{"gzip", "br, gzip;q=0.5", "*;q=0", "identity, gzip ; Q = 1", "gzip;q=nan"} {
		f.Add(accept)
	}
	chain := []filter.HTTPFilter{buildFilter(f, metrics.NewStats(), "gzip", "")}
	f.Fuzz(func(t *testing.T, accept string) {
		x, response := roundTrip(t, chain, accept, 1000)
		defer releaseEncodingNegotiation(x)
		if _, compressed := response.Get("content-encoding"); !compressed {
			return
		}
		for offer := range strings.SplitSeq(strings.Join(strings.Fields(accept), ""), ",") {
			name, parameter, _ := strings.Cut(offer, ";")
			weight := 1.0
			if value, ok := strings.CutPrefix(strings.ToLower(parameter), "q="); ok {
				weight, _ = strconv.ParseFloat(value, 64)
			}
			if (name == "gzip" || name == "*") && weight > 0 {
				return
			}
		}
		t.Errorf("the response was compressed for Accept-Encoding %q", accept)
	})
}
