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
	return []Scenario{
		{
			Name:            "access-log-2x50",
			Description:     "like 2x50, with Istio's default access log written to a pipe",
			OnlyInFullSuite: true,
			AccessLog:       true,
			runLoad:         closedLoopLoad(2, 50),
		},
		{
			Name:        "tracing-100-2x50",
			Description: "like 2x50, with every request traced to a Zipkin collector",
			Tracing:     true,
			runLoad:     closedLoopLoad(2, 50),
		},
		{
			Name:           ScenarioTelemetryOff,
			Description:    "like 2x50, with all telemetry off, including Istio's default metrics",
			DisableMetrics: true,
			runLoad:        closedLoopLoad(2, 50),
		},
		{
			Name:               ScenarioTelemetryOn,
			Description:        "like 2x50, with metrics, Istio's default access log and 1% tracing",
			AccessLog:          true,
			Tracing:            true,
			TraceSamplePercent: 1,
			runLoad:            closedLoopLoad(2, 50),
		},
	}
}

// telemetrySinks holds the receivers that count the proxy's access log lines
// and trace spans during a benchmark. A receiver is nil if the scenario does
// not use it.
type telemetrySinks struct {
	logLines           *sink.LineCounter
	spanCounter        *sink.SpanCounter
	traceSamplePercent float64
}

// startTelemetrySinks starts the access log and span receivers that the
// benchmark scenario needs, and points the proxy configuration in setup at
// them.
func (l *Lab) startTelemetrySinks(scenario Scenario, setup *proxyproc.ProxySetup) (*telemetrySinks, error) {
	var t telemetrySinks
	var err error
	if scenario.AccessLog {
		if t.logLines, err = sink.NewLineCounter(); err != nil {
			return nil, err
		}
		setup.Stdout = t.logLines.PipeWriter()
		setup.Config.Telemetry.EnableAccessLog = true
	}
	if scenario.Tracing {
		collector := l.loopbackAddr(4)
		t.spanCounter, err = sink.NewSpanCounter(netip.AddrPortFrom(collector, testmesh.ZipkinCollectorPort).String())
		if err != nil {
			t.close()
			return nil, err
		}
		setup.Config.Telemetry.ZipkinCollectorAddr = collector
		setup.Config.Telemetry.SamplePercent = scenario.TraceSamplePercent
		t.traceSamplePercent = setup.Config.Telemetry.EffectiveSamplePercent()
	}
	setup.Config.Telemetry.DisableMetrics = scenario.DisableMetrics
	return &t, nil
}

func (t *telemetrySinks) close() {
	if t.logLines != nil {
		t.logLines.Close()
	}
	if t.spanCounter != nil {
		t.spanCounter.Close()
	}
}

// newErrorQuotingProxyOutput returns the beginning of the proxy's standard
// output as an error, for use in diagnostics. It returns nil if standard output
// went to the proxy's log.
func (t *telemetrySinks) newErrorQuotingProxyOutput() error {
	if t.logLines == nil {
		return nil
	}
	return errors.New(t.logLines.FirstBytesReceived())
}

// telemetryFlushTimeout is how long to wait for the last log lines and spans.
// Envoy can take up to ten seconds to flush its access log.
const telemetryFlushTimeout = 15 * time.Second

// waitForDelivery waits until the sinks have received the log lines and spans
// expected for the given number of requests. It returns an error if more than
// 1% are missing, because a proxy that drops telemetry would have an unfair
// advantage.
func (t *telemetrySinks) waitForDelivery(ctx context.Context, requests int64) error {
	wait := func(kind string, minCount int64, count func() int64) error {
		for end := time.Now().Add(telemetryFlushTimeout); count() < minCount; {
			if time.Now().After(end) || ctx.Err() != nil {
				return fmt.Errorf("received only %d %s for %d requests", count(), kind, requests)
			}
			time.Sleep(10 * time.Millisecond)
		}
		return nil
	}
	var lines, spans error
	if t.logLines != nil {
		lines = wait("access log lines", requests-requests/100, t.logLines.Count)
	}
	if t.spanCounter != nil {
		minCount := requests - requests/100
		if t.traceSamplePercent < 100 { // sampling is random; require half
			minCount = int64(float64(requests) * t.traceSamplePercent / 200)
		}
		spans = wait("spans", minCount, t.spanCounter.Count)
	}
	return errors.Join(lines, spans)
}
