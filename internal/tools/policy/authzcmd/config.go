package authzcmd

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A proxyAuthzConfig holds the authorization configuration of one proxy,
// against which a request is evaluated. The configuration is either compiled
// from AuthorizationPolicies or read from a filter chain in an Envoy
// config_dump.
type proxyAuthzConfig struct {
	manifests  *manifest.Set
	authzChain authz.Chain
	isTCP      bool
	// destinationPort is the destination port: the one that the user specified,
	// or else the Service's only port, or else 0.
	destinationPort   uint16
	normalization     pathnorm.Options
	pathNormalization string                // the name of that mode
	target            *manifest.Target      // nil for a config_dump chain
	compiledRules     *istio.Rules          // nil for a config_dump chain
	dumpChain         *manifest.FilterChain // nil when evaluating policies
	notes             []string
	// servicePort is the Service port that the request is sent to, which is
	// checked against the Service's ports. It is 0 if no check is needed.
	servicePort uint16
	// noProxyEvaluatesRequest is true if no proxy evaluates the request.
	noProxyEvaluatesRequest bool
	isRewritten             bool // a route changed the request's path or host
}

// proxyFlags holds the flags that select the proxy configuration against which
// a request is evaluated: the target, the filter chain, the path normalization
// and the pods' data plane mode.
type proxyFlags struct {
	targetFlags
	filterChainName   string
	pathNormalization string
	dataplane         string
	hasHTTPOnlyFlag   bool
}

func (f *proxyFlags) register(cmd *cobra.Command) {
	f.targetFlags.register(cmd)
	cmd.Flags().StringVar(&f.filterChainName, "chain", "",
		"filter chain to use from a config_dump, by full or partial name")
	cmd.Flags().StringVar(&f.pathNormalization, "path-normalization", "", pathNormalizationHelp)
	cmd.Flags().StringVar(&f.dataplane, "pods", "", dataplaneHelp)
}

// parsePodMode returns the data plane mode that --pods selects.
func parsePodMode(value string) (istio.Mode, error) {
	switch value {
	case "":
		return istio.ModeUnknown, nil
	case "ambient":
		return istio.Ambient, nil
	case "sidecar":
		return istio.HasSidecar, nil
	}
	return 0, fmt.Errorf("invalid --pods %q: must be ambient or sidecar", value)
}

// configsFromDump loads the authorization rules of the Envoy config_dump filter
// chain that the user selected. port is the request's destination port, or 0
// for any port.
//
// If several filter chains have the selected name, there is one result for
// each. For example, a sidecar has one chain for TLS and one for plaintext.
func (f *proxyFlags) configsFromDump(set *manifest.Set, port uint16) ([]*proxyAuthzConfig, error) {
	if len(set.FilterChains) == 0 {
		return nil, errors.New("--chain requires an Envoy config_dump or the output of \"istioctl proxy-config listener -o json\" as input")
	}
	chains, err := f.selectFilterChains(set, port)
	if err != nil {
		return nil, err
	}
	var out []*proxyAuthzConfig
	for _, c := range chains {
		ac := &proxyAuthzConfig{manifests: set, destinationPort: port}
		if err := errors.Join(f.loadConfigDumpChain(ac, c), f.applyNormalizationFlag(ac)); err != nil {
			return nil, err
		}
		out = append(out, ac)
	}
	return out, nil
}

// applyNormalizationFlag overrides the path normalization of ac if
// --path-normalization is set.
func (f *proxyFlags) applyNormalizationFlag(ac *proxyAuthzConfig) (err error) {
	if f.pathNormalization != "" {
		ac.pathNormalization = strings.ToUpper(f.pathNormalization)
		if ac.normalization, err = manifest.ParsePathNormalization(ac.pathNormalization); err != nil {
			return fmt.Errorf("--path-normalization: %w", err)
		}
	}
	return nil
}

// compilePolicies compiles the AuthorizationPolicies for one proxy and stores
// the result in ac, the evaluation context of that proxy. It also stores the
// path normalization mode in ac, and returns an error if a policy or a
// RequestAuthentication is invalid.
func (f *proxyFlags) compilePolicies(ac *proxyAuthzConfig, policies []istio.Policy) error {
	ac.pathNormalization = ac.manifests.PathNormalization()
	var err error
	if ac.normalization, err = ac.manifests.PathOptions(); err != nil {
		return err
	}
	if err := f.applyNormalizationFlag(ac); err != nil {
		return err
	}
	if ac.compiledRules, err = istio.Compile(policies, ac.target.Target); err != nil {
		return ac.manifests.LocateErrors(err)
	}
	for _, n := range ac.compiledRules.Notes {
		ac.notes = append(ac.notes, ac.describePolicy(n.Namespace, n.Name)+": "+n.Text)
	}
	tokens := ac.target.Target
	tokens.JWKSFetch = istio.FetchByEnvoy // keys do not matter here
	if _, err := istio.Authenticate(ac.manifests.IstioAuthentications(), tokens); err != nil {
		return ac.manifests.LocateErrors(err)
	}
	ac.authzChain, err = ac.compiledRules.Chain()
	return err
}

// isZtunnel reports whether the proxy that evaluates the request is a ztunnel.
func (ac *proxyAuthzConfig) isZtunnel() bool {
	return ac.target != nil && ac.target.Workload != nil && ac.target.Workload.Mode == istio.Ambient
}

// normalizationOptions returns the path normalization options for the named
// mode, or those of the MeshConfig in set if mode is empty.
func normalizationOptions(set *manifest.Set, mode string) (pathnorm.Options, error) {
	if mode == "" {
		return set.PathOptions()
	}
	o, err := manifest.ParsePathNormalization(strings.ToUpper(mode))
	if err != nil {
		return o, fmt.Errorf("--path-normalization: %w", err)
	}
	return o, nil
}

func (f *proxyFlags) loadConfigDumpChain(ac *proxyAuthzConfig, c *manifest.FilterChain) (err error) {
	ac.dumpChain = c
	ac.isTCP = !c.IsHTTP
	ac.normalization = c.PathOptions
	ac.pathNormalization = normalizationModeName(c.PathOptions)
	if f.TCP && c.IsHTTP {
		return fmt.Errorf("--tcp cannot be used with chain %s, which is an HTTP chain", c)
	}
	if c.State == manifest.ChainOutdated {
		ac.notes = append(ac.notes, "this is the decision of the active chain; "+c.State.Explanation())
	}
	for _, filter := range c.Filters {
		if filter.HTTPRBAC == nil && filter.NetworkRBAC == nil && !isNonAuthzFilter(filter.TypeName) {
			ac.notes = append(ac.notes,
				fmt.Sprintf("filter %s in this chain is not evaluated and may also reject requests", filter.Name))
		}
	}
	ac.authzChain, err = c.Compile()
	return err
}

// isNonAuthzFilter reports whether filterType is a filter that is known never
// to deny a request for authorization reasons.
func isNonAuthzFilter(filterType string) bool {
	return slices.ContainsFunc([]string{
		".HttpConnectionManager", ".tcp_proxy.v3.TcpProxy", ".router.v3.Router", ".cors.v3.Cors", ".fault.v3.HTTPFault",
		".grpc_stats.v3.FilterConfig",
		".grpc_web.v3.GrpcWeb", ".set_filter_state.v3.Config", "io.istio.http.peer_metadata.Config", "MetadataExchange",
		"stats.PluginConfig",
		".alpn.v2alpha1.FilterConfig", ".sni_cluster.v3.SniCluster",
	}, func(known string) bool { return strings.HasSuffix(filterType, known) })
}

func normalizationModeName(o pathnorm.Options) string {
	for _, mode := range pathNormalizationModes {
		if known, err := manifest.ParsePathNormalization(mode); err == nil && known == o {
			return mode
		}
	}
	return fmt.Sprintf("%+v", o)
}

var pathNormalizationModes = []string{"NONE", "BASE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES"}

// chainNameWithLocation returns the name of c followed by its location in the
// input, which distinguishes chains that have the same name.
func chainNameWithLocation(c *manifest.FilterChain) string {
	return fmt.Sprintf("%s (%s)", c, c.Location)
}

// selectFilterChains returns the filter chain that the flags and port select,
// or several chains if they share a name. It returns an error if no chain
// matches or if the matching chains have different names.
func (f *proxyFlags) selectFilterChains(set *manifest.Set, port uint16) ([]*manifest.FilterChain, error) {
	var exact, fit []*manifest.FilterChain
	for i := range set.FilterChains {
		c := &set.FilterChains[i]
		switch {
		case f.filterChainName != "" && f.filterChainName == chainNameWithLocation(c):
			return []*manifest.FilterChain{c}, nil
		case f.filterChainName != "" && (c.Name == f.filterChainName || c.String() == f.filterChainName):
			exact = append(exact, c)
		case f.filterChainName != "" && strings.Contains(c.String(), f.filterChainName),
			f.filterChainName == "" && c.MayEnforcePolicies() && f.matchesFilterChain(c, port):
			fit = append(fit, c)
		}
	}
	if len(exact) > 0 {
		fit = exact
	}
	if f.filterChainName == "" && len(fit) == 0 &&
		!slices.ContainsFunc(set.FilterChains, func(c manifest.FilterChain) bool { return c.MayEnforcePolicies() }) {
		return nil, errors.New("no filter chain in the input has an RBAC filter, so no policy is enforced; to evaluate a chain anyway, select it with --chain")
	}
	if len(fit) > 0 &&
		!slices.ContainsFunc(fit, func(c *manifest.FilterChain) bool { return c.String() != fit[0].String() }) {
		return fit, nil
	}
	var names []string
	for _, c := range fit {
		names = append(names, chainNameWithLocation(c))
	}
	if len(fit) == 0 {
		for i := range set.FilterChains {
			names = append(names, set.FilterChains[i].String())
		}
		return nil, fmt.Errorf("no filter chain matches; available chains:\n  %s", strings.Join(names, "\n  "))
	}
	return nil, ambiguousChainError(names)
}

func ambiguousChainError(names []string) error {
	return fmt.Errorf("several filter chains match; choose one with --chain:\n  %s", strings.Join(names, "\n  "))
}

// matchesFilterChain reports whether c can serve the request's protocol, port
// and target. It relies on istiod's chain names, which have the form
// inbound-vip|<port>|<http or tcp>|<host>.
func (f *proxyFlags) matchesFilterChain(c *manifest.FilterChain, port uint16) bool {
	if (f.TCP && c.IsHTTP) || (f.hasHTTPOnlyFlag && !c.IsHTTP) {
		return false
	}
	name, ok := istioname.ParseCluster(c.Name)
	if !ok {
		return true
	}
	if port != 0 && name.Port != port {
		return false
	}
	if f.TargetName != "" {
		if o, err := manifest.ParseObject(f.TargetName); err == nil && o.Kind == "Service" {
			return strings.HasPrefix(name.Host, o.Name+"."+o.Namespace+".")
		}
	}
	return true
}
