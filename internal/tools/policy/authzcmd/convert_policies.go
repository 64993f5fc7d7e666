package authzcmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	typev1beta1 "istio.io/api/type/v1beta1"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/decompile"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A recoveredPolicy is an AuthorizationPolicy that was reconstructed from the
// RBAC rules of one or more filter chains.
type recoveredPolicy struct {
	decompile.RecoveredPolicy
	sourceFilterChains []*manifest.FilterChain
	// conflicts names the chains in which a policy of the same name has
	// different rules.
	conflicts []string
}

// printPolicies reconstructs and prints the AuthorizationPolicies from which
// the selected filter chains in set were generated.
func (cs *convertCmdState) printPolicies(cmd *cobra.Command, set *manifest.Set) error {
	var chains []*manifest.FilterChain
	for i := range set.FilterChains {
		if c := &set.FilterChains[i]; strings.Contains(c.String(), cs.chainName) && (cs.chainName != "" || c.MayEnforcePolicies()) {
			chains = append(chains, c)
		}
	}
	for _, c := range chains {
		if c.State != manifest.ChainActive {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: chain %s: %s\n", c, c.State.Explanation())
		}
		if c.OverriddenFilter != "" {
			fmt.Fprintf(cmd.ErrOrStderr(), "warning: chain %s: some routes override the filter %q, which no policy can express\n",
				c, c.OverriddenFilter)
		}
	}
	if len(chains) == 0 {
		return errors.New("no policies found: none of the selected filter chains has an RBAC filter")
	}
	all := recoverPolicies(chains)
	if cs.outputFormat == "json" {
		return writeRecoveredPoliciesJSON(cmd.OutOrStdout(), all)
	}
	writeFilterChainYAMLComments(cmd.OutOrStdout(), chains)
	for _, r := range all {
		fmt.Fprintln(cmd.OutOrStdout(), "---")
		if err := r.writeYAML(cmd.OutOrStdout()); err != nil {
			return err
		}
	}
	return nil
}

// recoverPolicies reconstructs the policies of all chains. A policy that
// appears in several chains is returned once. The version from an HTTP chain is
// preferred, because TCP chains lack the HTTP attributes.
func recoverPolicies(chains []*manifest.FilterChain) []*recoveredPolicy {
	var out []*recoveredPolicy
	for _, c := range chains {
		for _, p := range decompile.RecoverPolicies(rbacFilters(c)) {
			i := slices.IndexFunc(out, func(r *recoveredPolicy) bool {
				return r.Namespace == p.Namespace && r.Name == p.Name && r.Spec.GetAction() == p.Spec.GetAction()
			})
			if i < 0 {
				out = append(out,
					&recoveredPolicy{RecoveredPolicy: p, sourceFilterChains: []*manifest.FilterChain{c}})
				continue
			}
			r := out[i]
			better := r.FromNetworkFilter && !p.FromNetworkFilter
			switch {
			case better:
				r.RecoveredPolicy = p
			case r.FromNetworkFilter == p.FromNetworkFilter && !proto.Equal(
				&rbacv3.RBAC{Policies: r.OriginalRBACPolicies}, &rbacv3.RBAC{Policies: p.OriginalRBACPolicies}):
				r.conflicts = append(r.conflicts, c.String())
			}
			r.sourceFilterChains = append(r.sourceFilterChains, c)
		}
	}
	return out
}

func rbacFilters(c *manifest.FilterChain) []decompile.RBACFilterRules {
	var out []decompile.RBACFilterRules
	for _, f := range c.Filters {
		switch {
		case f.HTTPRBAC != nil:
			out = append(out, decompile.HTTPFilterRules(f.HTTPRBAC))
		case f.NetworkRBAC != nil:
			out = append(out, decompile.NetworkFilterRules(f.NetworkRBAC))
		}
	}
	return out
}

// writeFilterChainYAMLComments writes YAML comments that list the given filter
// chains and those of their security settings that cannot be converted to
// AuthorizationPolicies.
func writeFilterChainYAMLComments(w io.Writer, chains []*manifest.FilterChain) {
	fmt.Fprintln(w, "# Filter chains with policies:")
	for _, c := range chains {
		fmt.Fprintf(w, "#   %s\n", c)
		for _, f := range c.Filters {
			switch {
			case isAllowRBACWithoutPolicies(f.HTTPRBAC.GetRules()),
				isAllowRBACWithoutPolicies(f.NetworkRBAC.GetRules()):
				fmt.Fprintln(w, "#     denies all connections: an ALLOW policy applies, but none of its rules can match TCP")
			case strings.HasSuffix(f.TypeName, ".ext_authz.v3.ExtAuthz"):
				fmt.Fprintln(w, "#     uses external authorization, configured in MeshConfig.extensionProviders")
			case strings.HasSuffix(f.TypeName, ".jwt_authn.v3.JwtAuthentication"):
				fmt.Fprintln(w, "#     validates JWTs, configured by RequestAuthentication (not converted)")
			}
		}
	}
}

// isAllowRBACWithoutPolicies reports whether the Envoy RBAC rules have the
// action ALLOW and no policies, so that they deny every request.
func isAllowRBACWithoutPolicies(rules *rbacv3.RBAC) bool {
	return rules != nil && rules.GetAction() == rbacv3.RBAC_ALLOW && len(rules.GetPolicies()) == 0
}

// writeYAML writes the policy to w as YAML. If the rules cannot be expressed as
// an AuthorizationPolicy, it writes the RBAC rules as a comment instead.
func (r *recoveredPolicy) writeYAML(w io.Writer) error {
	var names []string
	for _, c := range r.sourceFilterChains {
		names = append(names, c.String())
	}
	fmt.Fprintf(w, "# From %s\n", strings.Join(names, "\n#  and "))
	if len(r.conflicts) > 0 {
		fmt.Fprintf(w,
			"# The rules in these filter chains differ from those printed here, possibly because the policy changed between xDS pushes: %s\n",
			strings.Join(r.conflicts, ", "))
	}
	if r.FailureReason != "" {
		return r.writeRawRBACAsYAMLComment(w)
	}
	if r.FromNetworkFilter {
		fmt.Fprintln(w,
			"# This policy was rebuilt from TCP filters, so any HTTP conditions of the original are missing.")
	}
	object, err := r.toManifest()
	if err != nil {
		return err
	}
	return encodeYAML(w, object)
}

func (r *recoveredPolicy) writeRawRBACAsYAMLComment(w io.Writer) error {
	name := strings.TrimPrefix(r.Namespace+"/"+r.Name, "/")
	fmt.Fprintf(w, "# %s (%s) cannot be converted to an AuthorizationPolicy: %s. Its RBAC rules:\n", name,
		r.Spec.GetAction(), r.FailureReason)
	rules := map[string]json.RawMessage{}
	for name, p := range r.OriginalRBACPolicies {
		raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(p)
		if err != nil {
			return err
		}
		rules[name] = raw
	}
	text, err := yaml.Marshal(rules)
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(text)) {
		fmt.Fprint(w, "#   ", line)
	}
	return nil
}

// toManifest returns the policy as a Kubernetes object that kubectl can apply.
func (r *recoveredPolicy) toManifest() (map[string]any, error) {
	spec := proto.CloneOf(r.Spec)
	if labels, ok := r.selectorLabels(); ok {
		spec.Selector = &typev1beta1.WorkloadSelector{MatchLabels: labels}
	} else {
		spec.TargetRefs = r.targetRefs()
	}
	raw, err := protojson.Marshal(spec)
	if err != nil {
		return nil, err
	}
	metadata := map[string]any{"name": r.Name, "namespace": r.Namespace}
	if len(r.Annotations) > 0 {
		metadata["annotations"] = r.Annotations
	}
	return map[string]any{
		"apiVersion": "security.istio.io/v1",
		"kind":       "AuthorizationPolicy",
		"metadata":   metadata,
		"spec":       json.RawMessage(raw),
	}, nil
}

// selectorLabels returns the matchLabels for a policy that was recovered from
// Envoy filters. It returns false if the filters are not from a pod's proxy, so
// that the policy needs no selector.
//
// The labels are known only if "waypoint authz convert" generated the filters.
// A sidecar's config_dump does not record them. In that case the result is a
// placeholder label that the Kubernetes API server rejects.
func (r *recoveredPolicy) selectorLabels() (labels map[string]string, ok bool) {
	if r.sourceFilterChains[0].ListenerName == "virtualInbound" {
		return map[string]string{"app": "<label of the pods>"}, true
	}
	rest, ok := strings.CutPrefix(r.sourceFilterChains[0].Name, "Pod/")
	if !ok {
		return nil, false
	}
	labels = map[string]string{}
	_, text, _ := strings.Cut(rest, "/")
	for pair := range strings.SplitSeq(text, ",") {
		if name, value, ok := strings.Cut(pair, "="); ok {
			labels[name] = value
		}
	}
	for _, c := range r.sourceFilterChains[1:] { // keep only labels common to all chains
		for name, value := range labels {
			if !strings.Contains(","+c.Name[strings.LastIndexByte(c.Name, '/')+1:]+",", ","+name+"="+value+",") {
				delete(labels, name)
			}
		}
	}
	return labels, true
}

// targetRefs infers the targetRefs of a policy that was recovered from a
// waypoint's Envoy configuration.
//
// If the policy appears only in filter chains for Services in its own
// namespace, the result refers to those Services. Otherwise the policy must
// apply to the whole waypoint, and the result is one Gateway or GatewayClass
// reference. istiod's filter chains do not record the Gateway's name, so it
// defaults to "waypoint".
func (r *recoveredPolicy) targetRefs() []*typev1beta1.PolicyTargetReference {
	var out []*typev1beta1.PolicyTargetReference
	for _, c := range r.sourceFilterChains {
		o := filterChainTargetResource(c)
		if o.Namespace != r.Namespace || o.Kind == "Gateway" {
			class := &typev1beta1.PolicyTargetReference{
				Group: "gateway.networking.k8s.io",
				Kind:  "GatewayClass",
				Name:  "istio-waypoint",
			}
			if r.Namespace != "istio-system" {
				class.Kind = "Gateway"
				class.Name = "waypoint"
			}
			if o.Kind == "Gateway" && o.Namespace == r.Namespace {
				class.Name = o.Name
			}
			return []*typev1beta1.PolicyTargetReference{class}
		}
		ref := &typev1beta1.PolicyTargetReference{Group: o.Group, Kind: o.Kind, Name: o.Name}
		if !slices.ContainsFunc(out, func(x *typev1beta1.PolicyTargetReference) bool { return proto.Equal(x, ref) }) {
			out = append(out, ref)
		}
	}
	return out
}

// filterChainTargetResource returns the Kubernetes resource, such as a Service,
// whose traffic the filter chain c handles. It parses the chain's name, as
// generated by istiod or by "waypoint authz convert". It returns the zero
// Object for any other name.
func filterChainTargetResource(c *manifest.FilterChain) istio.Object {
	if o, err := manifest.ParseObject(c.Name); err == nil && manifest.ObjectName(o) == c.Name {
		return o
	}
	if chain, ok := istioname.ParseCluster(c.Name); ok {
		name, rest, _ := strings.Cut(chain.Host, ".")
		namespace, domain, _ := strings.Cut(rest, ".")
		if strings.HasPrefix(domain, "svc.") {
			return istio.Object{Kind: "Service", Namespace: namespace, Name: name}
		}
	}
	return istio.Object{}
}

// writeRecoveredPoliciesJSON writes the policies to w as a Kubernetes List. It
// omits rules that cannot be expressed as an AuthorizationPolicy and returns an
// error for them.
func writeRecoveredPoliciesJSON(w io.Writer, all []*recoveredPolicy) error {
	items := []any{}
	var problems []error
	for _, r := range all {
		if r.FailureReason != "" {
			problems = append(problems,
				fmt.Errorf("%s/%s cannot be converted to an AuthorizationPolicy: %s (use -o yaml to see its RBAC rules)", r.Namespace, r.Name, r.FailureReason))
			continue
		}
		object, err := r.toManifest()
		if err != nil {
			return err
		}
		items = append(items, object)
	}
	err := encodeJSON(w, map[string]any{"apiVersion": "v1", "kind": "List", "items": items})
	return cmp.Or(err, errors.Join(problems...))
}
