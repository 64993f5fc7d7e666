package authzcmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
)

// A convertCmdState holds the flags of one run of "waypoint authz convert".
type convertCmdState struct {
	inputFlags
	targetFlags
	chainName    string
	outputFormat string
}

func convertCommand() *cobra.Command {
	var cs convertCmdState
	c := &cobra.Command{
		Use:   "convert -f <files>",
		Short: "Convert policies to Envoy filters, or Envoy filters to policies",
		Long: `Convert policies to Envoy filters, or Envoy filters back to policies.

Given AuthorizationPolicy and RequestAuthentication resources, the command prints
the filters that istiod generates for each target, or for the target in --for.
It prints HTTP filters by default, and network filters with --tcp.

Given an Envoy config_dump, the output of "istioctl proxy-config listener -o
json" or its own earlier output, the command reconstructs the
AuthorizationPolicies. It prints a policy only if that policy converts back to
the same RBAC rules. Other rules are printed as comments. RBAC rules do not record
a policy's target, so targetRefs names the Service whose filter chain contains
the rules.`,
		Example: `  waypoint authz convert -f policies/ --for Service/shop/cart
  waypoint authz convert -f policies/ --tcp -o yaml
  istioctl proxy-config listener deploy/waypoint -n shop -o json | waypoint authz convert -f -`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			cs.addFileArgs(args)
			return cs.run(cmd)
		},
	}
	cs.inputFlags.register(c)
	cs.targetFlags.register(c)
	c.Flags().StringVar(&cs.chainName, "chain", "", "filter chain to use from a config_dump, by full or partial name")
	c.Flags().StringVarP(&cs.outputFormat, "output", "o", "",
		"output format: text (YAML), json (default for filters) or yaml (default for policies)")
	complete.FlagValues(c, "output", "text", "json", "yaml")
	return c
}

func (cs *convertCmdState) run(cmd *cobra.Command) error {
	if cs.outputFormat == "text" {
		cs.outputFormat = "yaml"
	}
	if err := cs.parseIstioVersion(); err != nil {
		return err
	}
	set, err := cs.loadChecked(cmd)
	if err != nil {
		return err
	}
	if len(set.FilterChains) > 0 {
		return cs.printPolicies(cmd, set)
	}
	if cs.chainName != "" {
		return errors.New("--chain requires an input with Envoy filter chains")
	}
	if len(set.Policies)+len(set.Authentications) == 0 {
		return errors.New("no AuthorizationPolicy, RequestAuthentication or Envoy filter chain found in the input")
	}
	out, err := cs.convertToFilters(cmd, set)
	if err != nil {
		return err
	}
	skipped := listSkippedManifestFiles(set, parseTargetFlag(cs.TargetName, cs.namespace)...)
	for i := range out {
		out[i].SkippedFiles = skipped
	}
	if cs.outputFormat == "yaml" {
		err = encodeYAML(cmd.OutOrStdout(), out)
	} else {
		err = writeJSON(cmd, out)
	}
	return cmp.Or(err, skipped.err())
}

func encodeYAML(w io.Writer, v any) error {
	text, err := yaml.Marshal(v)
	if err != nil {
		return err
	}
	_, err = w.Write(text)
	return err
}

// A convertedChain holds the Envoy filters that "waypoint authz convert"
// generates for one policy target, such as a Service. The command also accepts
// its JSON form as input.
type convertedChain struct {
	// TargetName is the name of the target. It becomes the filter chain's name
	// when the output is read back as input.
	TargetName string            `json:"name"`
	Waypoint   string            `json:"waypoint,omitempty"`
	Protocol   string            `json:"protocol"`
	Filters    []json.RawMessage `json:"filters"`
	// InapplicablePolicies lists the policies, or parts of policies, that do
	// not apply to the target.
	InapplicablePolicies []string `json:"skipped,omitempty"`
	Notes                []string `json:"notes,omitempty"`
	// SkippedFiles is the relevant input that could not be converted.
	SkippedFiles skippedFiles `json:"skippedInput,omitempty"`
}

// convertToFilters translates the policies in set to the Envoy filters that
// istiod would generate. It covers the destination that the user selected, or
// all destinations by default. For each one, it returns the filters of its
// waypoint. It also returns the filters of any sidecars and gateways that
// enforce selector-based policies.
func (cs *convertCmdState) convertToFilters(cmd *cobra.Command, set *manifest.Set) ([]convertedChain, error) {
	cs.Namespace = cs.namespace
	choices := []manifest.TargetOptions{cs.TargetOptions}
	if targets := proxypath.AffectedDestinations(set); cs.TargetName == "" && len(targets) > 0 {
		choices = nil
		for _, o := range targets {
			c := cs.TargetOptions
			c.TargetName = manifest.ObjectName(o)
			choices = append(choices, c)
		}
	}
	// Each target gets only the policies that may apply to it, so check them all once.
	anyProxy := istio.Target{Version: cs.Version, RootNamespace: set.RootNamespace(), JWKSFetch: istio.FetchByEnvoy}
	_, policyErr := istio.Compile(set.IstioPolicies(), anyProxy)
	_, authenticationErr := istio.Authenticate(set.IstioAuthentications(), anyProxy)
	if err := cmp.Or(policyErr, authenticationErr); err != nil {
		return nil, set.LocateErrors(err)
	}
	isCandidate := map[istio.Object]bool{}
	for _, o := range set.CandidateTargets() {
		isCandidate[o] = true
	}
	type chainKey struct{ name, protocol string }
	hasChain := map[chainKey]bool{}
	var out []convertedChain
	for _, c := range choices {
		plan, err := proxypath.FindPossiblePaths(set, proxypath.Options{
			TargetOptions:  c,
			SkipNameCheck:  cs.TargetName == "",
			AssumeEnforced: true,
		})
		if err != nil {
			return nil, err
		}
		if plan.Destination.Kind != "Workload" && (cs.TargetName != "" || isCandidate[plan.Destination]) {
			one := targetFlags{TargetOptions: c}
			target, err := one.resolveTarget(cmd, set)
			if err != nil {
				return nil, err
			}
			filters, err := cs.filtersForTarget(set, &target)
			if err != nil {
				return nil, err
			}
			out = append(out, *filters)
		}
		for i := range plan.Paths {
			for k := range plan.Paths[i].Proxies {
				p := &plan.Paths[i].Proxies[k]
				if p.Target.Workload == nil || p.Enforcer == istio.ByZtunnel {
					// The waypoint's filters were added above, and ztunnel has
					// no Envoy filters.
					continue
				}
				filters, err := cs.filtersForTarget(set, &p.Target)
				if err != nil {
					return nil, err
				}
				pods := proxypath.PodsWithLabels(p.Target.Workload.Namespace, p.Target.Workload.Labels)
				filters.TargetName = "Pod/" + pods.Namespace + "/" + pods.Name
				if key := (chainKey{filters.TargetName, filters.Protocol}); len(filters.Filters) > 0 && !hasChain[key] {
					hasChain[key] = true
					out = append(out, *filters)
				}
			}
		}
	}
	if len(out) == 0 {
		return nil, errors.New("no Envoy filters to print: no waypoint, sidecar or gateway enforces these policies, and ztunnel does not use Envoy filters")
	}
	return out, nil
}

// policiesToConvert returns the policies that may apply to target. If the user selected
// that target, it returns all of them, so that the output says why the others are skipped.
func (cs *convertCmdState) policiesToConvert(
	set *manifest.Set, target *manifest.Target,
) ([]istio.Policy, []istio.RequestAuthentication) {
	if cs.TargetName != "" {
		return set.IstioPolicies(), set.IstioAuthentications()
	}
	var authentications []istio.RequestAuthentication
	for _, a := range set.AuthenticationsFor(target) {
		authentications = append(authentications, a.RequestAuthentication)
	}
	return set.PoliciesFor(&target.Target), authentications
}

func (cs *convertCmdState) filtersForTarget(set *manifest.Set, target *manifest.Target) (*convertedChain, error) {
	out := &convertedChain{TargetName: manifest.ObjectName(target.Object), Protocol: "HTTP"}
	if target.TCP {
		out.Protocol = "TCP"
	}
	if g := target.Gateway; g.Name != "" {
		out.Waypoint = g.Namespace + "/" + g.Name
	}
	policies, authentications := cs.policiesToConvert(set, target)
	rules, err := istio.Compile(policies, target.Target)
	if err != nil {
		return nil, set.LocateErrors(err)
	}
	tokens := target.Target
	tokens.JWKSFetch = istio.FetchByEnvoy // this command does not fetch keys
	jwt, err := istio.Authenticate(authentications, tokens)
	if err != nil {
		return nil, set.LocateErrors(err)
	}
	var messages []proto.Message
	if target.TCP {
		for _, f := range rules.NetworkFilters() {
			messages = append(messages, f)
		}
	} else {
		var between []*hcmv3.HttpFilter
		if f := jwt.HTTPFilter(); f != nil {
			between = append(between, f)
			for _, p := range jwt.Config.GetProviders() {
				if p.GetRemoteJwks() != nil {
					out.Notes = []string{"this output makes Envoy fetch the keys from jwksUri; by default, istiod fetches them itself and sends them inline"}
				}
			}
		}
		for _, f := range rules.HTTPFilters(between...) {
			messages = append(messages, f)
		}
	}
	for _, m := range messages {
		raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
		if err != nil {
			return nil, err
		}
		out.Filters = append(out.Filters, raw)
	}
	for _, s := range append(rules.Skipped, jwt.Skipped...) {
		out.InapplicablePolicies = append(out.InapplicablePolicies, s.String())
	}
	for _, n := range append(rules.Notes, jwt.Notes...) {
		out.Notes = append(out.Notes, n.String())
	}
	return out, nil
}
