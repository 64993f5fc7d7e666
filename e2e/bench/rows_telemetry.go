package bench

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/sink"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// telemetryRows returns the rows that measure the cost of access logs, tracing
// and metrics. By default, access logs are off and tracing samples only one
// request in a hundred.
func telemetryRows() []Row {
	var rows []Row
	for _, load := range []struct{ conns, each int }{{2, 50}, {4, 99}} {
		size := fmt.Sprintf("%dx%d", load.conns, load.each)
		rows = append(rows, Row{
			Name: "access-log-" + size, Description: "as " + size +
				", with an access log in Istio's default format on standard output, which is a pipe", FullSetOnly: true,
			AccessLog: true, run: closedLoop(load.conns, load.each),
		}, Row{
			Name: "tracing-100-" + size, Description: "as " + size +
				", with a span of each request in Zipkin's JSON to a collector", FullSetOnly: true,
			Tracing: true, run: closedLoop(load.conns, load.each),
		})
	}
	return append(rows,
		Row{
			Name: RowTelemetryOff, Description: "like 2x50, with all telemetry off, including Istio's default metrics",
			DisableMetrics: true, run: closedLoop(2, 50),
		}, Row{
			Name: RowTelemetryOn, Description: "like 2x50, with metrics, Istio's default access log and 1% tracing",
			AccessLog: true, Tracing: true, SamplePercent: 1, run: closedLoop(2, 50),
		})
}

// telemetrySinks holds the receivers of the proxy's access log and spans. A
// receiver is nil if the row does not use it.
type telemetrySinks struct {
	lines         *sink.Lines
	spans         *sink.Spans
	samplePercent float64 // percentage of requests that are traced
}

// startSinks starts the telemetry receivers that row needs and configures setup
// to use them.
func (l *Lab) startSinks(row Row, setup *proxyproc.Setup) (*telemetrySinks, error) {
	var t telemetrySinks
	var err error
	if row.AccessLog {
		if t.lines, err = sink.NewLines(); err != nil {
			return nil, err
		}
		setup.Config.Telemetry.AccessLog, setup.Stdout = true, t.lines.File()
	}
	if row.Tracing {
		collector := l.hostAddr(4)
		if t.spans, err = sink.NewSpans(netip.AddrPortFrom(collector, testmesh.CollectorPort).String()); err != nil {
			t.close()
			return nil, err
		}
		setup.Config.Telemetry.Collector, setup.Config.Telemetry.SamplePercent = collector, row.SamplePercent
		t.samplePercent = setup.Config.Telemetry.EffectiveSamplePercent()
	}
	setup.Config.Telemetry.DisableMetrics = row.DisableMetrics
	return &t, nil
}

func (t *telemetrySinks) close() {
	if t.lines != nil {
		t.lines.Close()
	}
	if t.spans != nil {
		t.spans.Close()
	}
}

// stdoutError returns the beginning of the proxy's standard output as an error,
// for use in diagnostics. It returns nil if standard output went to the proxy's
// log.
func (t *telemetrySinks) stdoutError() error {
	if t.lines == nil {
		return nil
	}
	return errors.New(t.lines.Prefix())
}

// flushTimeout is how long to wait for the last log lines and spans. The
// proxies flush them after one or five seconds.
const flushTimeout = 10 * time.Second

// waitForDelivery waits until the sinks have received the log lines and spans
// expected for the given number of requests. It returns an error if more than
// 1% are missing, because a proxy that drops telemetry would have an unfair
// advantage.
func (t *telemetrySinks) waitForDelivery(ctx context.Context, requests int64) error {
	wait := func(what string, least int64, count func() int64) error {
		for end := time.Now().Add(flushTimeout); count() < least; {
			if time.Now().After(end) || ctx.Err() != nil {
				return fmt.Errorf("%d %s came of %d requests", count(), what, requests)
			}
			time.Sleep(10 * time.Millisecond)
		}
		return nil
	}
	var lines, spans error
	if t.lines != nil {
		lines = wait("lines", requests-requests/100, t.lines.Count)
	}
	if t.spans != nil {
		least := requests - requests/100
		if t.samplePercent < 100 { // sampling is random; require half
			least = int64(float64(requests) * t.samplePercent / 200)
		}
		spans = wait("spans", least, t.spans.Count)
	}
	return errors.Join(lines, spans)
}
