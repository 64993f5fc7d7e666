package header

import "testing"

// BenchmarkLookup looks up the header names of a typical request and response,
// most of which are well known.
func BenchmarkLookup(b *testing.B) {
	list := []string{
		"host", "user-agent", "accept", "x-request-id", "content-length", "x-envoy-original-path", "date", "server",
		"x-b3-traceid", "x-own",
	}
	for b.Loop() {
		for _, name := range list {
			Lookup(name)
		}
	}
}
