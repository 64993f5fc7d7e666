package admin

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	netrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/decompile"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// maxListedRules limits the time and memory that /policies takes. It is more
// than a person reads on one page.
const maxListedRules = 1000

// maxListedTargets exceeds the 16 targetRefs that a policy can have. A policy
// for the whole waypoint can apply to thousands of Services.
const maxListedTargets = 20

// A policyRuleCache holds the rules in the accepted listeners. The compiled
// configuration does not keep their text, and the admin UI polls for it.
type policyRuleCache struct {
	mu       sync.Mutex
	version  string
	response policiesResponse
}

// get returns the current rules without their counts. The caller must not
// modify them.
func (c *policyRuleCache) get(client *xdsclient.Client) (policiesResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	listeners := filterXDSEntries(client.Snapshot(xdsclient.TypeListener), func(string) bool { return true })
	version := "listeners"
	for _, e := range listeners {
		version += fmt.Sprint(" ", e.Name, e.LastUpdated.UnixNano())
	}
	if version == c.version {
		return c.response, nil
	}
	found := rbacRules{}
	hosts := map[string][]string{} // by policy
	policies := map[policyID]bool{}
	for _, e := range listeners {
		if e.Accepted == nil {
			continue
		}
		var l listenerv3.Listener
		if err := proto.Unmarshal(e.Accepted.Bytes(), &l); err != nil {
			return policiesResponse{}, fmt.Errorf("cannot decode listener %s: %w", e.Name, err)
		}
		for _, chain := range append(l.GetFilterChains(), l.GetDefaultFilterChain()) {
			host := istioname.ClusterHost(chain.GetName())
			for _, policy := range found.addChain(chain) {
				policies[policy] = true
				hosts[policy.Policy] = append(hosts[policy.Policy], cmp.Or(host, "pod IPs"))
			}
		}
	}
	ids := slices.SortedFunc(maps.Keys(found), ruleID.compare)
	c.version = version
	c.response = policiesResponse{Rules: []policyRule{}, Omitted: max(len(ids)-maxListedRules, 0)}
	c.response.Policies = slices.AppendSeq([]policyID{}, maps.Keys(policies))
	slices.SortFunc(c.response.Policies, policyID.compare)
	c.response.Targets = map[string]policyTargets{}
	for policy, list := range hosts {
		slices.Sort(list)
		list = slices.Compact(list)
		n := min(len(list), maxListedTargets)
		c.response.Targets[policy] = policyTargets{Hosts: slices.Clone(list[:n]), More: len(list) - n}
	}
	for _, id := range ids[:min(len(ids), maxListedRules)] {
		r := found[id]
		c.response.Rules = append(c.response.Rules,
			policyRule{ruleID: id, Conditions: r.describe(), TCPOnly: r.tcp, versions: r.versions})
	}
	return c.response, nil
}

// An rbacRule is the RBAC policy that istiod generated for one rule.
type rbacRule struct {
	source authz.Source
	action rbacv3.RBAC_Action
	policy *rbacv3.Policy
	tcp    bool
	// versions also identifies the rule's other forms.
	versions []metrics.RuleVersion
}

type rbacRules map[ruleID]rbacRule

// An rbacConfig configures an HTTP or a network RBAC filter.
type rbacConfig interface {
	GetRules() *rbacv3.RBAC
	GetShadowRules() *rbacv3.RBAC
}

// addChain adds the rules of chain, and returns their policies.
func (all rbacRules) addChain(chain *listenerv3.FilterChain) []policyID {
	policies := map[policyID]bool{}
	for _, f := range chain.GetFilters() {
		var network netrbacv3.RBAC
		var manager hcmv3.HttpConnectionManager
		if f.GetTypedConfig().UnmarshalTo(&network) == nil {
			all.add(&network, true, policies)
		} else if f.GetTypedConfig().UnmarshalTo(&manager) == nil {
			for _, f := range manager.GetHttpFilters() {
				var config httprbacv3.RBAC
				if f.GetTypedConfig().UnmarshalTo(&config) == nil {
					all.add(&config, false, policies)
				}
			}
		}
	}
	return slices.Collect(maps.Keys(policies))
}

// add adds the rules of config that come from an AuthorizationPolicy, and marks all
// policies. The HTTP form of a rule replaces its TCP form, which may lack
// conditions.
func (all rbacRules) add(config rbacConfig, tcp bool, policies map[policyID]bool) {
	for _, set := range []*rbacv3.RBAC{config.GetRules(), config.GetShadowRules()} {
		for name, policy := range set.GetPolicies() {
			labels := metrics.DecisionLabels{Action: set.GetAction().String(), DryRun: set != config.GetRules()}
			// istiod uses shadow rules for CUSTOM policies too.
			if labels.DryRun && strings.HasPrefix(name, "istio-ext-authz") {
				labels = metrics.DecisionLabels{Action: "CUSTOM"}
			}
			source, ok := authz.ParseSource(name)
			if !ok {
				policies[policyID{name, labels.Action, labels.Enforcement()}] = true
				continue
			}
			id := ruleID{policyID{source.Namespace + "/" + source.Name, labels.Action, labels.Enforcement()}, source.Rule}
			policies[id.policyID] = true
			rule, known := all[id]
			if !known || (rule.tcp && !tcp) {
				rule = rbacRule{source, set.GetAction(), policy, tcp, rule.versions}
			}
			if version := rbac.VersionOfRule(source, policy); !slices.Contains(rule.versions, version) {
				rule.versions = append(rule.versions, version)
			}
			all[id] = rule
		}
	}
}

// describe returns the conditions of r in the terms of an AuthorizationPolicy.
func (r *rbacRule) describe() []string {
	// Each rule is recovered as a policy of its own, because a TCP port has only
	// some of a policy's rules.
	name := fmt.Sprintf("ns[%s]-policy[%s]-rule[0]", r.source.Namespace, r.source.Name)
	recovered := decompile.RecoverPolicies([]decompile.RBACFilterRules{{
		Rules:           &rbacv3.RBAC{Action: r.action, Policies: map[string]*rbacv3.Policy{name: r.policy}},
		IsNetworkFilter: r.tcp,
	}})[0]
	switch {
	case recovered.FailureReason != "": // the reason may quote values
		return []string{"The rule cannot be shown as an AuthorizationPolicy. See /config_dump."}
	case len(recovered.Spec.GetRules()) == 0:
		return []string{"The policy has no rules, so it matches nothing."}
	}
	return describeRule(recovered.Spec.GetRules()[0])
}

func describeRule(rule *securityv1beta1.Rule) []string {
	var lines []string
	keyword := "from"
	for _, from := range rule.GetFrom() {
		lines = append(lines, keyword+" "+describeFields(from.GetSource()))
		keyword = "or from"
	}
	keyword = "to"
	for _, to := range rule.GetTo() {
		lines = append(lines, keyword+" "+describeFields(to.GetOperation()))
		keyword = "or to"
	}
	for _, when := range rule.GetWhen() {
		if len(when.GetValues()) > 0 {
			lines = append(lines, "when "+when.GetKey()+" is "+describeValues(when.GetKey(), when.GetValues()))
		}
		if len(when.GetNotValues()) > 0 {
			lines = append(lines, "when "+when.GetKey()+" is not "+describeValues(when.GetKey(), when.GetNotValues()))
		}
	}
	if lines == nil {
		return []string{"any request"}
	}
	return lines
}

// describeFields describes a source or an operation, whose fields are all lists
// of strings.
func describeFields(m proto.Message) string {
	var parts []string
	fields := m.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if !field.IsList() || field.Kind() != protoreflect.StringKind {
			continue
		}
		var values []string
		list := m.ProtoReflect().Get(field).List()
		for j := range list.Len() {
			values = append(values, list.Get(j).String())
		}
		if values != nil {
			parts = append(parts, field.JSONName()+" "+describeValues(field.JSONName(), values))
		}
	}
	if parts == nil {
		return "any"
	}
	return strings.Join(parts, " and ")
}

// describeValues lists the values of a field or of a condition's key, without
// those that could be credentials.
func describeValues(key string, values []string) string {
	header, isHeader := strings.CutPrefix(key, "request.headers[")
	header = strings.ToLower(strings.TrimSuffix(header, "]"))
	shown := slices.Clone(values)
	for i, v := range values {
		switch {
		case v == "*":
		case key == "paths", key == "notPaths":
			shown[i] = redact.MaskPath(v)
		case key == "hosts", key == "notHosts", isHeader && (header == "host" || header == ":authority"):
			shown[i] = redact.Host(v)
		case isHeader && !redact.IsHarmlessHeader(header), strings.HasPrefix(key, "experimental."):
			shown[i] = redact.Placeholder
		default:
			shown[i] = redact.MaskValue(v)
		}
	}
	return "[" + strings.Join(shown, ", ") + "]"
}
