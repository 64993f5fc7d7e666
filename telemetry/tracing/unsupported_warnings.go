package tracing

import (
	"cmp"
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
)

// warnUnsupported logs a warning that the tracing provider c is disabled or
// only partly supported. Many Services share one tracing configuration, so
// repeats of the same warning are suppressed for the duration [delivery.Quiet].
func (p *Provider) warnUnsupported(c *tracev3.Tracing_Http, message, reason string) {
	cluster := collectorCluster(c.GetTypedConfig())
	key := c.GetName() + "\n" + cluster + "\n" + reason
	p.mu.Lock()
	now := time.Now()
	for k, at := range p.lastWarningTimes {
		if now.Sub(at) >= delivery.Quiet {
			delete(p.lastWarningTimes, k)
		}
	}
	_, alreadyLogged := p.lastWarningTimes[key]
	if !alreadyLogged {
		p.lastWarningTimes[key] = now
	}
	p.mu.Unlock()
	if !alreadyLogged {
		p.opts.Log.Warn(message, "provider", c.GetName(), "cluster", cluster, "error", reason)
	}
}

// collectorCluster returns the cluster to which a tracing provider sends spans,
// even if the provider is not supported. It returns "" if config names no
// cluster.
func collectorCluster(config *anypb.Any) string {
	m, err := config.UnmarshalNew()
	if err != nil {
		return ""
	}
	switch c := m.(type) {
	case *tracev3.ZipkinConfig:
		return cmp.Or(c.GetCollectorService().GetHttpUri().GetCluster(), c.GetCollectorCluster())
	case *tracev3.OpenTelemetryConfig:
		return cmp.Or(c.GetGrpcService().GetEnvoyGrpc().GetClusterName(),
			c.GetHttpService().GetHttpUri().GetCluster())
	case *tracev3.DatadogConfig:
		return c.GetCollectorCluster()
	case *tracev3.SkyWalkingConfig:
		return c.GetGrpcService().GetEnvoyGrpc().GetClusterName()
	}
	return ""
}
