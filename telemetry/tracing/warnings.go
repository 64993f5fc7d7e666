package tracing

import (
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
)

// refused tells the log of tracing that is configured and does not happen, or not as configured. Many services have one configuration:
// what was said is not said again for a while.
func (p *Provider) warnUnsupported(c *tracev3.Tracing_Http, message, reason string) {
	cluster := collectorCluster(c.GetTypedConfig())
	key := c.GetName() + "\n" + cluster + "\n" + reason
	p.mu.Lock()
	now := time.Now()
	for k, at := range p.warnedAt {
		if now.Sub(at) >= delivery.Quiet {
			delete(p.warnedAt, k)
		}
	}
	_, alreadyLogged := p.warnedAt[key]
	if !alreadyLogged {
		p.warnedAt[key] = now
	}
	p.mu.Unlock()
	if !alreadyLogged {
		p.opts.Log.Warn(message, "provider", c.GetName(), "cluster", cluster, "error", reason)
	}
}

// collectorCluster is the cluster that a provider sends to, be the provider supported or not; "" if none is named.
func collectorCluster(config *anypb.Any) string {
	m, err := config.UnmarshalNew()
	if err != nil {
		return ""
	}
	switch c := m.(type) {
	case *tracev3.ZipkinConfig:
		return firstNonEmpty(c.GetCollectorService().GetHttpUri().GetCluster(), c.GetCollectorCluster())
	case *tracev3.OpenTelemetryConfig:
		return firstNonEmpty(c.GetGrpcService().GetEnvoyGrpc().GetClusterName(),
			c.GetHttpService().GetHttpUri().GetCluster())
	case *tracev3.DatadogConfig:
		return c.GetCollectorCluster()
	case *tracev3.SkyWalkingConfig:
		return c.GetGrpcService().GetEnvoyGrpc().GetClusterName()
	}
	return ""
}
