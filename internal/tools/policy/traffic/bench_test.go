package traffic_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

const benchmarkLogLine = `[2026-12-21T18:00:00.000Z] "GET /orders/17/items?x=1 HTTP/1.1" 200 - via_upstream - "-" 0 5 1 1 "-" "curl/8" "d2edd37e-23e2-9c9b-93ce-a11a6f76b95f" "cart:80" ` +
	`"10.244.215.11:8080" inbound-vip|80|http|cart.shop.svc.cluster.local 10.0.0.1:1 10.96.180.183:80 10.244.51.81:50024 - default` + "\n"

func BenchmarkSuggest(b *testing.B) {
	log := strings.Repeat(benchmarkLogLine, 1000)
	b.SetBytes(int64(len(log)))
	for b.Loop() {
		r, err := traffic.NewLogReader(traffic.LogReaderOptions{})
		if err != nil {
			b.Fatal(err)
		}
		var pg traffic.PolicyGenerator
		if err := r.Read("log", strings.NewReader(log), pg.Add); err != nil || r.Stats.EntryCount != 1000 {
			b.Fatalf("Read() = %v with stats %+v, want 1000 entries", err, r.Stats)
		}
	}
}
