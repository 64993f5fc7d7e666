package config

import (
	"cmp"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	byloadv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/client_side_weighted_round_robin/v3"
	providedv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/cluster_provided/v3"
	lbv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/common/v3"
	leastv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/least_request/v3"
	maglevv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/maglev/v3"
	randomv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/random/v3"
	ringv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/ring_hash/v3"
	roundv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/round_robin/v3"
	wrrv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/load_balancing_policies/wrr_locality/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
)

// compileLBConfig compiles the load balancing policy of c. istiod sends two
// forms: the lb_policy enum with its option messages, and the
// load_balancing_policy extension list, which takes precedence. The choice of
// endpoint does not affect security, so an unsupported policy is replaced by
// LEAST_REQUEST, istiod's default, and reported in notes.
func (d *anyDecoder) compileLBConfig(c *clusterv3.Cluster) (lb compiled.LBConfig, notes []string) {
	lb = compiled.LBConfig{
		ChoiceCount:     2,     // Envoy's default (P2C)
		PanicThreshold:  50,    // Envoy's default; istiod sends 0
		MinRingSize:     1024,  // Envoy's default
		MaglevTableSize: 65537, // Envoy's default
	}
	common := c.GetCommonLbConfig()
	lb.PanicThreshold = xdsvalue.ValueOr(common.GetHealthyPanicThreshold(), lb.PanicThreshold)
	lb.LocalityWeighted = common.GetLocalityWeightedLbConfig() != nil
	if p := c.GetLoadBalancingPolicy(); p != nil {
		return lb, d.compileLBPolicyList(&lb, p, false)
	}
	switch c.GetLbPolicy() {
	case clusterv3.Cluster_ROUND_ROBIN:
		lb.Policy = compiled.RoundRobin
		o := c.GetRoundRobinLbConfig().GetSlowStartConfig()
		lb.SlowStart = compileSlowStart(o.GetSlowStartWindow(), o.GetAggression(), o.GetMinWeightPercent())
	case clusterv3.Cluster_LEAST_REQUEST:
		lb.Policy = compiled.LeastRequest
		o := c.GetLeastRequestLbConfig().GetSlowStartConfig()
		lb.SlowStart = compileSlowStart(o.GetSlowStartWindow(), o.GetAggression(), o.GetMinWeightPercent())
	case clusterv3.Cluster_RANDOM:
		lb.Policy = compiled.Random
	case clusterv3.Cluster_RING_HASH:
		lb.Policy = compiled.RingHash
	case clusterv3.Cluster_MAGLEV:
		lb.Policy = compiled.Maglev
	case clusterv3.Cluster_CLUSTER_PROVIDED:
		lb.Policy = compiled.ClusterProvided
	default:
		notes = append(notes, unsupportedLBPolicyWarning("lb_policy", c.GetLbPolicy()))
	}
	lb.ChoiceCount = xdsvalue.ValueOr(c.GetLeastRequestLbConfig().GetChoiceCount(), lb.ChoiceCount)
	lb.MinRingSize = xdsvalue.ValueOr(c.GetRingHashLbConfig().GetMinimumRingSize(), lb.MinRingSize)
	lb.MaglevTableSize = xdsvalue.ValueOr(c.GetMaglevLbConfig().GetTableSize(), lb.MaglevTableSize)
	return lb, notes
}

func unsupportedLBPolicyWarning(field string, policy any) string {
	return fmt.Sprintf("%s: %v is not supported; using LEAST_REQUEST", field, policy)
}

// compileLBPolicyList compiles the first supported load balancing policy in the
// list p into lb, as Envoy does. It returns warnings about skipped policies,
// because Envoy might have supported and used them. nested is true if p is the
// endpoint_picking_policy of a wrr_locality policy.
func (d *anyDecoder) compileLBPolicyList(
	lb *compiled.LBConfig, p *clusterv3.LoadBalancingPolicy, nested bool,
) (notes []string) {
	found, unknown := false, ""
	for _, one := range p.GetPolicies() {
		a := one.GetTypedExtensionConfig().GetTypedConfig()
		if found {
			d.skipFieldCheck(a)
			continue
		}
		more, ok := d.compileLBExtension(lb, a, nested)
		notes = append(notes, more...)
		found = ok
		if !ok {
			if unknown = messageNameFromURL(a.GetTypeUrl()); typedStructTypes[unknown] {
				e, _ := d.unpack(a) //nolint:errcheck // the policy is unsupported either way
				unknown = e.TypeName
			}
			d.skipFieldCheck(a)
		}
	}
	if !found {
		notes = append(notes, unsupportedLBPolicyWarning("load_balancing_policy", cmp.Or(unknown, "an empty list")))
	} else if unknown != "" {
		notes = append(notes,
			fmt.Sprintf("load_balancing_policy: %s is not supported; using the next policy in the list", unknown))
	}
	return notes
}

// compileLBExtension applies the load balancing extension a to lb, and reports
// whether it is supported.
func (d *anyDecoder) compileLBExtension(
	lb *compiled.LBConfig, a *anypb.Any, nested bool,
) (notes []string, known bool) {
	e, err := d.unpack(a)
	if err != nil {
		return nil, false
	}
	weighted := func(c *lbv3.LocalityLbConfig) {
		lb.LocalityWeighted = lb.LocalityWeighted || c.GetLocalityWeightedLbConfig() != nil
	}
	setSlowStart := func(c *lbv3.SlowStartConfig) {
		lb.SlowStart = compileSlowStart(c.GetSlowStartWindow(), c.GetAggression(), c.GetMinWeightPercent())
	}
	switch m := e.Message.(type) {
	case *roundv3.RoundRobin:
		lb.Policy = compiled.RoundRobin
		setSlowStart(m.GetSlowStartConfig())
		weighted(m.GetLocalityLbConfig())
	case *leastv3.LeastRequest:
		lb.Policy = compiled.LeastRequest
		lb.ChoiceCount = xdsvalue.ValueOr(m.GetChoiceCount(), lb.ChoiceCount)
		setSlowStart(m.GetSlowStartConfig())
		weighted(m.GetLocalityLbConfig())
	case *randomv3.Random:
		lb.Policy = compiled.Random
		weighted(m.GetLocalityLbConfig())
	case *ringv3.RingHash:
		lb.Policy = compiled.RingHash
		lb.MinRingSize = xdsvalue.ValueOr(m.GetMinimumRingSize(), lb.MinRingSize)
		lb.LocalityWeighted = lb.LocalityWeighted || m.GetLocalityWeightedLbConfig() != nil
	case *maglevv3.Maglev:
		lb.Policy = compiled.Maglev
		lb.MaglevTableSize = xdsvalue.ValueOr(m.GetTableSize(), lb.MaglevTableSize)
		lb.LocalityWeighted = lb.LocalityWeighted || m.GetLocalityWeightedLbConfig() != nil
	case *providedv3.ClusterProvided:
		lb.Policy = compiled.ClusterProvided
	case *byloadv3.ClientSideWeightedRoundRobin:
		lb.Policy = compiled.ClientSideWRR
		lb.LoadReports = compileLoadReports(m)
		setSlowStart(m.GetSlowStartConfig())
	case *wrrv3.WrrLocality:
		// This picks a locality by weight, and then an endpoint by a nested
		// policy.
		if nested {
			return nil, false
		}
		lb.LocalityWeighted = true
		return d.compileLBPolicyList(lb, m.GetEndpointPickingPolicy(), true), true
	default:
		return nil, false
	}
	return nil, true
}

// compileLoadReports compiles the settings of client_side_weighted_round_robin
// and fills in Envoy's defaults.
func compileLoadReports(m *byloadv3.ClientSideWeightedRoundRobin) *compiled.LoadReportConfig {
	return &compiled.LoadReportConfig{
		Blackout:     xdsvalue.DurationOr(m.GetBlackoutPeriod(), 10*time.Second),
		Expiration:   xdsvalue.DurationOr(m.GetWeightExpirationPeriod(), 3*time.Minute),
		Update:       max(xdsvalue.DurationOr(m.GetWeightUpdatePeriod(), time.Second), 100*time.Millisecond),
		ErrorPenalty: max(float64(xdsvalue.ValueOr(m.GetErrorUtilizationPenalty(), 1)), 0),
		Metrics:      m.GetMetricNamesForComputingUtilization(),
	}
}

// compileSlowStart compiles the slow start settings and fills in Envoy's
// defaults. It returns nil if window is not positive.
func compileSlowStart(
	window *durationpb.Duration, aggression *corev3.RuntimeDouble, minWeight *typev3.Percent,
) *compiled.SlowStart {
	if window.AsDuration() <= 0 {
		return nil
	}
	s := &compiled.SlowStart{
		Window:     window.AsDuration(),
		Aggression: 1,
		MinWeight:  min(max(xdsvalue.ValueOr(minWeight, 10)/100, 0), 1),
	}
	if a := aggression.GetDefaultValue(); a > 0 {
		s.Aggression = a
	}
	return s
}
