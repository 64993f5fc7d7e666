package pair

import (
	"fmt"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
)

// MaxRBACFilters is the maximum number of RBAC filters in a chain. istiod
// generates up to three.
const MaxRBACFilters = 4

// A ChainPolicies holds the policies of one filter chain.
type ChainPolicies struct {
	// Filters holds at most MaxRBACFilters filters, in chain order.
	Filters []RBACFilter
	// IsNetworkFilter reports whether the filters are network filters, which do
	// not see HTTP attributes.
	IsNetworkFilter bool
	// GeneratedBy describes the generator and the seed that produced the set.
	GeneratedBy string
}

// An RBACFilter holds the rules of one Envoy RBAC filter. If Rules is nil, the
// filter enforces nothing. If ShadowRules is nil, it reports no shadow result.
type RBACFilter struct {
	Rules, ShadowRules *rbacv3.RBAC
}

// StatPrefix returns the prefix for the metadata keys of the i-th filter. All
// filters share one metadata namespace, so without it they would overwrite each
// other's results.
func StatPrefix(i int) string { return fmt.Sprintf("f%d_", i) }

// HTTPFilterConfig returns the configuration of the i-th filter as an HTTP
// filter.
func (p *ChainPolicies) HTTPFilterConfig(i int) *httpv3.RBAC {
	f := p.Filters[i]
	return &httpv3.RBAC{
		Rules:                 f.Rules,
		ShadowRules:           f.ShadowRules,
		RulesStatPrefix:       StatPrefix(i),
		ShadowRulesStatPrefix: StatPrefix(i),
	}
}

// NetworkFilterConfig returns the configuration of the i-th filter as a network
// filter.
func (p *ChainPolicies) NetworkFilterConfig(i int) *networkv3.RBAC {
	f := p.Filters[i]
	return &networkv3.RBAC{
		Rules:                 f.Rules,
		ShadowRules:           f.ShadowRules,
		StatPrefix:            "tcp.",
		ShadowRulesStatPrefix: StatPrefix(i),
	}
}

// A CompiledPolicySet is a [ChainPolicies] that has been compiled for
// evaluation by authz.
type CompiledPolicySet struct {
	chain           authz.Chain
	isNetworkFilter bool
}

// Compile compiles the RBAC filters of p with package rbac, as the proxy does,
// so that package authz can evaluate them.
func (p *ChainPolicies) Compile() (*CompiledPolicySet, error) {
	c := &CompiledPolicySet{isNetworkFilter: p.IsNetworkFilter}
	for i := range p.Filters {
		var f *rbac.Filter
		var err error
		if p.IsNetworkFilter {
			f, err = rbac.FromNetwork(p.NetworkFilterConfig(i))
		} else {
			f, err = rbac.FromHTTP(p.HTTPFilterConfig(i))
		}
		if err != nil {
			return nil, fmt.Errorf("filter %d: %w", i, err)
		}
		c.chain = append(c.chain, authz.Stage{Shadow: f.Shadow, Enforced: f.Enforced})
	}
	return c, nil
}

// A ChainResult is the result of evaluating a filter chain for a request, in
// terms of Envoy's dynamic metadata and response code details.
type ChainResult struct {
	Allowed             bool
	ResponseCodeDetails string
	OutcomePerFilter    [MaxRBACFilters]FilterOutcome
}

// A FilterOutcome records how one RBAC filter evaluated a request, for its
// enforced rules and for its shadow rules.
//
// Result and ShadowResult are "allowed" or "denied". They are empty if the
// filter has no such rules or the request did not reach it. MatchedPolicy and
// ShadowPolicy are empty if no policy matched. Any field is also empty if Envoy
// does not expose its value; see [ChainResult.ClearUnobservable].
type FilterOutcome struct {
	MatchedPolicy, Result      string
	ShadowPolicy, ShadowResult string
}

// ClearUnobservable clears the fields of r that cannot be observed in a real
// Envoy, so that r can be compared with Envoy's outcome. lastFilterIndex is the
// index of the last RBAC filter that ran.
//
// For network filters, it clears the results of the enforced rules, because
// Envoy does not record them. For a denied HTTP request, it clears all results
// of the denying filter, because Envoy records them only after sending the
// response. ResponseCodeDetails is kept and still describes the denial.
func (r *ChainResult) ClearUnobservable(lastFilterIndex int, network bool) {
	if network {
		for i := range r.OutcomePerFilter {
			r.OutcomePerFilter[i].MatchedPolicy = ""
			r.OutcomePerFilter[i].Result = ""
		}
	} else if !r.Allowed {
		r.OutcomePerFilter[lastFilterIndex] = FilterOutcome{}
	}
}

// Decide evaluates the request r with package authz, one RBAC filter at a time,
// and returns the outcome. As a consistency check, it returns an error if
// authz.Chain.Decide gives a different decision. If explain is true, it checks
// the decision of authz.Chain.Explain as well.
func (c *CompiledPolicySet) Decide(r *authz.Request, explain bool) (ChainResult, error) {
	a := ChainResult{Allowed: true}
	lastFilterIndex := 0
	for i, stage := range c.chain {
		lastFilterIndex = i
		f := &a.OutcomePerFilter[i]
		if stage.Shadow != nil {
			d := stage.Shadow.Decide(r)
			f.ShadowPolicy = d.Policy
			f.ShadowResult = rbac.Result(d)
		}
		if stage.Enforced == nil {
			continue
		}
		d := stage.Enforced.Decide(r)
		if !d.Allowed {
			a.Allowed = false
			a.ResponseCodeDetails = d.Details
			break
		}
		f.MatchedPolicy = d.Policy
		f.Result = rbac.Result(d)
	}
	a.ClearUnobservable(lastFilterIndex, c.isNetworkFilter)
	v := c.chain.Decide(r)
	if v.Allowed != a.Allowed || v.Details != a.ResponseCodeDetails {
		return a, fmt.Errorf("the chain's decision is %+v, want that of its stages, %+v", v.Decision, a)
	}
	if explain {
		if x := c.chain.Explain(r); x.Verdict.Decision != v.Decision {
			return a, fmt.Errorf("the chain's decision is %+v, but its explanation has %+v", v.Decision, x.Verdict.Decision)
		}
	}
	return a, nil
}

// Explain returns authz's explanation of its decision for r.
func (c *CompiledPolicySet) Explain(r *authz.Request) authz.ChainExplanation {
	return c.chain.Explain(r)
}
