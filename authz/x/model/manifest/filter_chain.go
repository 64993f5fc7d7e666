package manifest

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// A FilterChain is a filter chain from an Envoy configuration, with its filters
// in order.
type FilterChain struct {
	// ListenerName and Name identify the chain. A chain without a name is named
	// by its index, such as "#0".
	ListenerName, Name string
	// IsHTTP is true if the chain has an HTTP connection manager. Filters then
	// lists the network filters followed by the HTTP filters.
	IsHTTP  bool
	Filters []EnvoyFilterConfig
	// State says whether the proxy uses this version of the chain.
	State ChainState
	// OverriddenFilter names an RBAC, ext_authz or JWT filter that some routes or
	// protocol upgrades configure or turn off. It is empty if there is none.
	// [FilterChain.Compile] rejects a chain that has one.
	OverriddenFilter string
	// MissingRoutes names the chain's route configuration if the input lacks it.
	// OverriddenFilter cannot take those routes into account.
	MissingRoutes string
	// ClientAddress holds the settings that select the remote IP of a request.
	ClientAddress ClientAddressOptions
	// UserAgent is the name that the proxy reports, such as "envoy". It is empty
	// unless the input is a dump with the bootstrap section.
	UserAgent string
	// PathOptions holds the path normalization settings of the HTTP connection
	// manager.
	PathOptions pathnorm.Options
	// TrustDomains lists the trust domains whose clients the chain's TLS settings
	// accept, if they name any.
	TrustDomains []string
	// Location is the location of the chain in the input.
	Location SourceLocation

	routes    []chainRoute      // nil unless one rewrites a prefix
	variables map[string]string // the proxy's settings, as far as the dump shows them
}

// An EnvoyFilterConfig is a network or HTTP filter of a [FilterChain].
type EnvoyFilterConfig struct {
	// Name is the filter's name. TypeName is its type URL without the part up
	// to the last slash, or "" if the filter has no configuration.
	Name, TypeName string
	// For an RBAC filter, exactly one of HTTPRBAC and NetworkRBAC is set.
	HTTPRBAC    *httpv3.RBAC
	NetworkRBAC *networkv3.RBAC
	// Disabled is true if the filter runs only on routes that enable it.
	Disabled bool
	Location SourceLocation
	// rawConfig is the filter's typed configuration, not yet decoded.
	rawConfig *documentNode
}

// String returns the listener name and the chain name.
func (c *FilterChain) String() string { return strings.TrimSpace(c.ListenerName + " " + c.Name) }

// HasRBAC reports whether the chain has an RBAC filter.
func (c *FilterChain) HasRBAC() bool {
	return slices.ContainsFunc(c.Filters, func(f EnvoyFilterConfig) bool {
		return f.HTTPRBAC != nil || f.NetworkRBAC != nil
	})
}

// Compile compiles the chain's RBAC filters so that requests can be evaluated
// against them. It returns an error if a filter is invalid, or if the filters do
// not show how the proxy decides, because they are overridden or not active.
func (c *FilterChain) Compile() (authz.Chain, error) {
	if c.State == ChainWaiting {
		return nil, fmt.Errorf("%s: chain %s: not checked: %s", c.Location, c, c.State.Explanation())
	}
	if c.OverriddenFilter != "" {
		return nil, fmt.Errorf("%s: chain %s: not checked: some routes override the filter %q, and this command does not evaluate per-route settings",
			c.Location, c, c.OverriddenFilter)
	}
	var out authz.Chain
	for i := range c.Filters {
		f := &c.Filters[i]
		var compiled *rbac.Filter
		var err error
		switch {
		case f.Disabled: // no route enables it, or it would be overridden
			continue
		case f.HTTPRBAC != nil:
			compiled, err = rbac.FromHTTP(f.HTTPRBAC)
		case f.NetworkRBAC != nil:
			compiled, err = rbac.FromNetwork(f.NetworkRBAC)
		default:
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("%s: chain %s: filter %s: %w", f.Location, c, f.Name, err)
		}
		for _, set := range []*authz.PolicySet{compiled.Shadow, compiled.Enforced} {
			if set != nil {
				setup.Of(set).RequiresFacts = false
			}
		}
		out = append(out, authz.Stage{Shadow: compiled.Shadow, Enforced: compiled.Enforced, Provider: f.providerName()})
	}
	return out, nil
}

// SelectsForProvider reports whether f is an RBAC filter that selects the requests
// for the provider of CUSTOM policies.
func (f *EnvoyFilterConfig) SelectsForProvider() bool {
	return cmp.Or(f.HTTPRBAC.GetShadowRulesStatPrefix(), f.NetworkRBAC.GetShadowRulesStatPrefix()) == "istio_ext_authz_"
}

// providerName returns the name of the extension provider to which the RBAC
// filter f delegates requests for CUSTOM policies. The name is taken from the
// names of the filter's shadow rules. It returns "" for any other filter.
func (f *EnvoyFilterConfig) providerName() string {
	if !f.SelectsForProvider() {
		return ""
	}
	rules := cmp.Or(f.HTTPRBAC.GetShadowRules(), f.NetworkRBAC.GetShadowRules())
	for name := range rules.GetPolicies() {
		if s, ok := authz.ParseSource(name); ok {
			return cmp.Or(s.Provider, UnnamedProvider)
		}
	}
	return ""
}

// UnnamedProvider is the provider name reported for rules from istiod before
// 1.30, which do not include the name.
const UnnamedProvider = "(not named)"

// isEnvoyConfig reports whether n is a config_dump, a discovery response, or a
// listener, filter chain or filter, or a list of these.
func isEnvoyConfig(n *documentNode) bool {
	if n.kind == kindList {
		return len(n.listItems) > 0 &&
			(isListener(n.listItems[0]) || isFilterChain(n.listItems[0]) ||
				isFilterConfig(n.listItems[0]))
	}
	return hasEnvoyMessages(n, "configs") || (hasEnvoyMessages(n, "resources") && n.memberValue("kind") == nil) ||
		isListener(n) || isFilterChain(n) || isFilterConfig(n)
}

// hasEnvoyMessages reports whether the named member of n is a list of Envoy's
// messages. The values of Helm charts use the same names for other things.
func hasEnvoyMessages(n *documentNode, name string) bool {
	list := n.memberValue(name)
	if list == nil || list.kind != kindList {
		return false
	}
	isEmptyDump := name == "configs" && len(list.listItems) == 0 && len(n.objectMembers) == 1
	return isEmptyDump || n.memberByProtoName("version_info") != nil || n.memberByProtoName("type_url") != nil ||
		slices.ContainsFunc(list.listItems, func(item *documentNode) bool {
			return item.memberValue("@type") != nil || isListener(item)
		})
}

// isFilterChain reports whether n is a filter chain, such as the output of
// "waypoint authz convert".
func isFilterChain(n *documentNode) bool {
	return n.memberValue("kind") == nil && n.memberValue("filters") != nil
}

// isFilterConfig reports whether the parsed document n is a single Envoy
// filter. It recognizes any object with a typed_config field, and also the bare
// configuration of an HTTP or network RBAC filter, which has an "@type" field.
func isFilterConfig(n *documentNode) bool {
	if n.memberValue("kind") != nil {
		return false
	}
	url := n.stringField("@type")
	return n.memberByProtoName("typed_config") != nil || strings.HasSuffix(url, "/"+typeHTTPRBAC) ||
		strings.HasSuffix(url, "/"+typeNetworkRBAC)
}

func isListener(n *documentNode) bool {
	return n.memberValue("kind") == nil && (n.memberByProtoName("filter_chains") != nil ||
		strings.HasSuffix(n.stringField("@type"), "/envoy.config.listener.v3.Listener") ||
		n.memberByProtoName("listener_filters") != nil || n.memberByProtoName("default_filter_chain") != nil)
}

// memberByProtoName returns the member with the given snake_case name or its
// camelCase JSON equivalent. Envoy writes the former and istioctl the latter.
func (n *documentNode) memberByProtoName(name string) *documentNode {
	if v := n.memberValue(name); v != nil {
		return v
	}
	parts := strings.Split(name, "_")
	for i := 1; i < len(parts); i++ {
		parts[i] = strings.ToUpper(parts[i][:1]) + parts[i][1:]
	}
	return n.memberValue(strings.Join(parts, ""))
}

func (n *documentNode) protoList(name string) []*documentNode {
	return n.memberByProtoName(name).elements()
}

func (n *documentNode) protoString(name string) string {
	if v := n.memberByProtoName(name); v != nil && v.kind == kindString {
		return v.scalarText
	}
	return ""
}

// containsType reports whether n contains, at any depth, a message of the named
// protobuf type.
func (n *documentNode) containsType(name string) bool {
	if n == nil {
		return false
	}
	if strings.HasSuffix(n.stringField("@type"), "/"+name) ||
		strings.HasSuffix(n.protoString("type_url"), "/"+name) {
		return true
	}
	return slices.ContainsFunc(n.listItems, func(i *documentNode) bool { return i.containsType(name) }) ||
		slices.ContainsFunc(n.objectMembers, func(m yamlMappingEntry) bool {
			return m.value.containsType(name)
		})
}

// An envoyConfigReader collects the filter chains of one document.
type envoyConfigReader struct {
	objectDecoder
	documentLocation SourceLocation
	chains           []FilterChain
	routes           map[string]*documentNode // the dump's route configurations, by name
	userAgent        string
	variables        map[string]string // the proxyMetadata of the node
}

func (r *manifestReader) readEnvoyConfig(at SourceLocation, n *documentNode) {
	e := &envoyConfigReader{objectDecoder: objectDecoder{root: n}, documentLocation: at}
	switch {
	case n.kind == kindList && isFilterConfig(n.listItems[0]):
		e.addChain("", "#0", n, n.listItems)
	case n.kind == kindList:
		for i, l := range n.listItems {
			if isFilterChain(l) {
				e.readChain("", i, l)
			} else {
				e.readListener(l)
			}
		}
	case isFilterChain(n):
		e.readChain("", 0, n)
	case isFilterConfig(n):
		e.addChain("", "#0", n, []*documentNode{n})
	case n.memberValue("configs") != nil:
		e.readDumpContext(n.protoList("configs"))
		for _, c := range n.protoList("configs") {
			e.readDumpSection(c)
		}
	case n.memberValue("resources") != nil:
		for _, l := range n.protoList("resources") {
			if isListener(l) {
				e.readListener(l)
			}
		}
	default:
		e.readListener(n)
	}
	if len(e.chains) == 0 && len(e.objectDecoder.errs) == 0 {
		r.addUnused(at, "Envoy configuration", "has no filter chains")
	}
	r.collectErrors(at, "", &e.objectDecoder)
	r.set.FilterChains = append(r.set.FilterChains, e.chains...)
}

// readDumpContext reads the parts of a config_dump that chains refer to.
func (e *envoyConfigReader) readDumpContext(sections []*documentNode) {
	e.routes = map[string]*documentNode{}
	e.variables = map[string]string{}
	for _, section := range sections {
		node := section.memberValue("bootstrap").memberValue("node")
		e.userAgent = cmp.Or(node.protoString("user_agent_name"), e.userAgent)
		for _, name := range []string{proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes} {
			config := node.memberValue("metadata").memberValue("PROXY_CONFIG")
			e.variables[name] += config.memberValue("proxyMetadata").stringField(name)
		}
		for _, entry := range section.protoList("dynamic_route_configs") {
			routes := entry.memberByProtoName("route_config")
			e.routes[routes.protoString("name")] = routes
		}
	}
}

// readDumpSection reads the listeners in one section of a config_dump.
func (e *envoyConfigReader) readDumpSection(c *documentNode) {
	if strings.HasSuffix(c.stringField("@type"), ".ListenersConfigDump") {
		for _, l := range c.protoList("static_listeners") {
			e.readListener(l.memberValue("listener"))
		}
		for _, l := range c.protoList("dynamic_listeners") {
			e.readDumpSection(l)
		}
	} else if isListener(c) {
		e.readListener(c)
	} else {
		e.readDynamicListener(c)
	}
}

func (e *envoyConfigReader) readListener(l *documentNode) {
	for i, c := range chainsOf(l) {
		e.readChain(l.protoString("name"), i, c)
	}
}

// chainsOf returns the filter chains of listener, which may be nil.
func chainsOf(listener *documentNode) []*documentNode {
	all := slices.Clip(listener.protoList("filter_chains"))
	if c := listener.memberByProtoName("default_filter_chain"); c != nil {
		all = append(all, c)
	}
	return all
}

// chainName returns the name of c, the chain with index i in its listener.
func chainName(i int, c *documentNode) string {
	return cmp.Or(c.protoString("name"), fmt.Sprintf("#%d", i))
}

func (e *envoyConfigReader) readChain(listener string, i int, c *documentNode) {
	e.addChain(listener, chainName(i, c), c, c.protoList("filters"))
}

// addChain adds a chain of the given filters, which is located at n.
func (e *envoyConfigReader) addChain(listener, name string, n *documentNode, filters []*documentNode) {
	chain := FilterChain{ListenerName: listener, Name: name, UserAgent: e.userAgent, Location: e.locationOfNode(n)}
	chain.variables = e.variables
	for _, name := range []string{
		"transport_socket", "typed_config", "common_tls_context", "combined_validation_context", "default_validation_context",
	} {
		n = n.memberByProtoName(name)
	}
	for _, san := range slices.Concat(n.protoList("match_typed_subject_alt_names"), n.protoList("match_subject_alt_names")) {
		if prefix := cmp.Or(san.memberValue("matcher"), san).protoString("prefix"); prefix != "" {
			chain.TrustDomains = append(chain.TrustDomains, strings.TrimSuffix(istioname.TrimScheme(prefix), "/"))
		}
	}
	e.readFilters(&chain, filters)
	e.chains = append(e.chains, chain)
}

func (e *envoyConfigReader) locationOfNode(n *documentNode) SourceLocation {
	l := e.documentLocation
	l.Line = n.line
	return l
}

const (
	typeHTTPRBAC              = "envoy.extensions.filters.http.rbac.v3.RBAC"
	typeNetworkRBAC           = "envoy.extensions.filters.network.rbac.v3.RBAC"
	typeRBACPerRoute          = "envoy.extensions.filters.http.rbac.v3.RBACPerRoute"
	typeHTTPConnectionManager = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
)

func (e *envoyConfigReader) readFilters(chain *FilterChain, filters []*documentNode) {
	for _, n := range filters {
		f := EnvoyFilterConfig{
			Name:      n.protoString("name"),
			Location:  e.locationOfNode(n),
			rawConfig: n.memberByProtoName("typed_config"),
		}
		if v := n.memberValue("disabled"); v != nil {
			f.Disabled = v.scalarText == "true"
		}
		if n.stringField("@type") != "" { // n is only the typed configuration
			f.rawConfig = n
		}
		if f.rawConfig != nil {
			url := cmp.Or(f.rawConfig.protoString("type_url"), f.rawConfig.stringField("@type"))
			f.TypeName = url[strings.LastIndexByte(url, '/')+1:]
		}
		at := fmt.Sprintf("chain %s, filter %s", chain, f.Name)
		switch f.TypeName {
		case typeHTTPRBAC:
			f.HTTPRBAC = &httpv3.RBAC{}
			chain.IsHTTP = true
			e.decodeFilterConfig(at, f.rawConfig, f.HTTPRBAC)
		case typeNetworkRBAC:
			f.NetworkRBAC = &networkv3.RBAC{}
			e.decodeFilterConfig(at, f.rawConfig, f.NetworkRBAC)
		case typeHTTPConnectionManager:
			chain.IsHTTP = true
			chain.PathOptions = pathNormalizationFromHCM(f.rawConfig)
			chain.ClientAddress = clientAddressFromHCM(f.rawConfig)
			chain.Filters = append(chain.Filters, f)
			e.readFilters(chain, f.rawConfig.protoList("http_filters"))
			e.findOverrides(chain, f.rawConfig)
			continue
		}
		chain.Filters = append(chain.Filters, f)
	}
}

// decodeFilterConfig decodes the filter configuration n into a message. Unknown
// fields and extensions are errors, because they could make the filter
// stricter.
func (e *envoyConfigReader) decodeFilterConfig(at string, n *documentNode, into proto.Message) {
	if err := protojson.Unmarshal(n.without("@type").toJSON(), into); err != nil {
		e.errs = append(e.errs,
			&Error{SourceLocation: e.locationOfNode(n), FieldPath: at, Problem: protoErrorMessage(err)})
	}
}
