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

// telemetryScenarios returns the benchmark scenarios that measure the cost of
// access logs, tracing and metrics. By default, access logs are off and tracing
// samples only one request in a hundred.
func telemetryScenarios() []Scenario {
	var rows []Scenario
	for _, load := range []struct{ conns, each int }{{2, 50}, {4, 99}} {
		size := fmt.Sprintf("%dx%d", load.conns, load.each)
		rows = append(rows, Scenario{
			Name: "access-log-" + size, Description: "as " + size +
				", with an access log in Istio's default format on standard output, which is a pipe",
			OnlyInFullSuite: true,
			AccessLog:       true, runLoad: closedLoopLoad(load.conns, load.each),
		}, Scenario{
			Name: "tracing-100-" + size, Description: "as " + size +
				", with a span of each request in Zipkin's JSON to a collector", OnlyInFullSuite: true,
			Tracing: true, runLoad: closedLoopLoad(load.conns, load.each),
		})
	}
	return append(rows,
		Scenario{
			Name:           ScenarioTelemetryOff,
			Description:    "like 2x50, with all telemetry off, including Istio's default metrics",
			DisableMetrics: true, runLoad: closedLoopLoad(2, 50),
		}, Scenario{
			Name:        ScenarioTelemetryOn,
			Description: "like 2x50, with metrics, Istio's default access log and 1% tracing",
			AccessLog:   true, Tracing: true, TraceSamplePercent: 1, runLoad: closedLoopLoad(2, 50),
		})
}

// telemetrySinks holds the receivers that count the proxy's access log lines
// and trace spans during a benchmark. A receiver is nil if the scenario does
// not use it.
type telemetrySinks struct {
	accessLogLineCounter *sink.LineCounter
	spanCounter          *sink.SpanCounter
	traceSamplePercent   float64 // percentage of requests that are traced
}

// startTelemetrySinks starts the access log and span receivers that the
// benchmark scenario needs, and points the proxy configuration in setup at
// them.
func (l *Lab) startTelemetrySinks(scenario Scenario, setup *proxyproc.ProxySetup) (*telemetrySinks, error) {
	var t telemetrySinks
	var err error
	if scenario.AccessLog {
		if t.accessLogLineCounter, err = sink.NewLineCounter(); err != nil {
			return nil, err
		}
		setup.Config.Telemetry.EnableAccessLog, setup.Stdout = true, t.accessLogLineCounter.PipeWriter()
	}
	if scenario.Tracing {
		collector := l.loopbackAddr(4)
		if t.spanCounter, err = sink.NewSpanCounter(netip.AddrPortFrom(collector,
			testmesh.ZipkinCollectorPort).String()); err != nil {
			t.close()
			return nil, err
		}
		setup.Config.Telemetry.ZipkinCollectorAddr, setup.Config.Telemetry.SamplePercent = collector,
			scenario.TraceSamplePercent
		t.traceSamplePercent = setup.Config.Telemetry.EffectiveSamplePercent()
	}
	setup.Config.Telemetry.DisableMetrics = scenario.DisableMetrics
	return &t, nil
}

func (t *telemetrySinks) close() {
	if t.accessLogLineCounter != nil {
		t.accessLogLineCounter.Close()
	}
	if t.spanCounter != nil {
		t.spanCounter.Close()
	}
}

// proxyStdoutAsError returns the beginning of the proxy's standard output as an
// error, for use in diagnostics. It returns nil if standard output went to the
// proxy's log.
func (t *telemetrySinks) proxyStdoutAsError() error {
	if t.accessLogLineCounter == nil {
		return nil
	}
	return errors.New(t.accessLogLineCounter.InitialOutput())
}

// telemetryFlushTimeout is how long to wait for the last log lines and spans.
// The proxies flush them after one or five seconds.
const telemetryFlushTimeout = 10 * time.Second

// waitForDelivery waits until the sinks have received the log lines and spans
// expected for the given number of requests. It returns an error if more than
// 1% are missing, because a proxy that drops telemetry would have an unfair
// advantage.
func (t *telemetrySinks) waitForDelivery(ctx context.Context, requests int64) error {
	wait := func(what string, least int64, count func() int64) error {
		for end := time.Now().Add(telemetryFlushTimeout); count() < least; {
			if time.Now().After(end) || ctx.Err() != nil {
				return fmt.Errorf("%d %s came of %d requests", count(), what, requests)
			}
			time.Sleep(10 * time.Millisecond)
		}
		return nil
	}
	var lines, spans error
	if t.accessLogLineCounter != nil {
		lines = wait("lines", requests-requests/100, t.accessLogLineCounter.Count)
	}
	if t.spanCounter != nil {
		least := requests - requests/100
		if t.traceSamplePercent < 100 { // sampling is random; require half
			least = int64(float64(requests) * t.traceSamplePercent / 200)
		}
		spans = wait("spans", least, t.spanCounter.Count)
	}
	return errors.Join(lines, spans)
}
