package header

import "testing"

// The names of a request and its answer: most are well known.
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
