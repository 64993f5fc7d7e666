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
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
)

// A Chain is a filter chain from an Envoy configuration, with its filters in
// order.
type Chain struct {
	// Listener and Name identify the chain. A chain without a name is named by
	// its index, such as "#0".
	Listener, Name string
	// HTTP is true if the chain has an HTTP connection manager. Filters then
	// lists the network filters followed by the HTTP filters.
	HTTP    bool
	Filters []Filter
	// HasPerRouteRBAC is true if routes of the chain override the RBAC
	// configuration of the filters. [Chain.Compile] rejects such a chain.
	HasPerRouteRBAC bool
	// PathOptions holds the path normalization settings of the HTTP connection
	// manager.
	PathOptions pathnorm.Options
	// Place is the location of the chain in the input.
	Place Place
}

// A Filter is a network or HTTP filter of a [Chain].
type Filter struct {
	// Name is the filter's name. Type is its type URL without the part up to
	// the last slash, or "" if the filter has no configuration.
	Name, Type string
	// For an RBAC filter, exactly one of HTTP and Network is set.
	HTTP    *httpv3.RBAC
	Network *networkv3.RBAC
	Place   Place
	// config is the filter's typed configuration, not yet decoded.
	config *node
}

// String returns the listener name and the chain name.
func (c *Chain) String() string { return strings.TrimSpace(c.Listener + " " + c.Name) }

// HasRBAC reports whether the chain has an RBAC filter.
func (c *Chain) HasRBAC() bool {
	for _, f := range c.Filters {
		if f.HTTP != nil || f.Network != nil {
			return true
		}
	}
	return false
}

// Compile compiles the chain's RBAC filters so that requests can be evaluated
// against them. If a filter is invalid, the error names it.
func (c *Chain) Compile() (authz.Chain, error) {
	if c.HasPerRouteRBAC {
		return nil, fmt.Errorf("%s: chain %s: per-route RBAC configuration (RBACPerRoute) is not supported by this "+
			"command", c.Place, c)
	}
	var out authz.Chain
	for i := range c.Filters {
		f := &c.Filters[i]
		var compiled *rbac.Filter
		var err error
		switch {
		case f.HTTP != nil:
			compiled, err = rbac.FromHTTP(f.HTTP)
		case f.Network != nil:
			compiled, err = rbac.FromNetwork(f.Network)
		default:
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("%s: chain %s: filter %s: %w", f.Place, c, f.Name, err)
		}
		out = append(out, authz.Stage{Shadow: compiled.Shadow, Enforced: compiled.Enforced, Provider: f.providerName()})
	}
	return out, nil
}

// providerName returns the extension provider to which f delegates requests, as
// encoded in the names of its shadow rules. It returns "" for any other filter.
func (f *Filter) providerName() string {
	rules, prefix := f.HTTP.GetShadowRules(), f.HTTP.GetShadowRulesStatPrefix()
	if f.Network != nil {
		rules, prefix = f.Network.GetShadowRules(), f.Network.GetShadowRulesStatPrefix()
	}
	if prefix != "istio_ext_authz_" {
		return ""
	}
	for name := range rules.GetPolicies() {
		if s, ok := authz.ParseSource(name); ok {
			return cmp.Or(s.Provider, unnamedProvider)
		}
	}
	return ""
}

// unnamedProvider is the provider name reported for rules from istiod before
// 1.30, which do not include the name.
const unnamedProvider = "(not named)"

// isEnvoyConfig reports whether n is a config_dump, a discovery response, or a
// listener, filter chain or filter, or a list of these.
func isEnvoyConfig(n *node) bool {
	if n.kind == kindList {
		return len(n.items) > 0 && (isListener(n.items[0]) || isChain(n.items[0]) || isFilter(n.items[0]))
	}
	return n.get("configs") != nil || n.get("resources") != nil && n.get("kind") == nil || isListener(n) ||
		isChain(n) || isFilter(n)
}

// isChain reports whether n is a filter chain, such as the output of "waypoint
// authz convert".
func isChain(n *node) bool { return n.get("kind") == nil && n.get("filters") != nil }

// isFilter reports whether n is a standalone filter or only the typed
// configuration of an RBAC filter.
func isFilter(n *node) bool {
	if n.get("kind") != nil {
		return false
	}
	url := n.stringField("@type")
	return n.protoField("typed_config") != nil || strings.HasSuffix(url, "/"+typeHTTPRBAC) ||
		strings.HasSuffix(url, "/"+typeNetworkRBAC)
}

func isListener(n *node) bool {
	return n.get("kind") == nil && (n.protoField("filter_chains") != nil ||
		strings.HasSuffix(n.stringField("@type"), "/envoy.config.listener.v3.Listener") ||
		n.protoField("listener_filters") != nil || n.protoField("default_filter_chain") != nil)
}

// protoField returns the member with the given snake_case name or its camelCase
// JSON equivalent. Envoy writes the former and istioctl the latter.
func (n *node) protoField(name string) *node {
	if v := n.get(name); v != nil {
		return v
	}
	parts := strings.Split(name, "_")
	for i := 1; i < len(parts); i++ {
		parts[i] = strings.ToUpper(parts[i][:1]) + parts[i][1:]
	}
	return n.get(strings.Join(parts, ""))
}

func (n *node) protoList(name string) []*node {
	if v := n.protoField(name); v != nil {
		return v.items
	}
	return nil
}

func (n *node) protoString(name string) string {
	if v := n.protoField(name); v != nil && v.kind == kindString {
		return v.text
	}
	return ""
}

// containsType reports whether n contains, at any depth, a message of the named
// protobuf type.
func (n *node) containsType(name string) bool {
	if n == nil {
		return false
	}
	if strings.HasSuffix(n.stringField("@type"), "/"+name) || strings.HasSuffix(n.protoString("type_url"), "/"+name) {
		return true
	}
	return slices.ContainsFunc(n.items, func(i *node) bool { return i.containsType(name) }) ||
		slices.ContainsFunc(n.members, func(m objectMember) bool { return m.value.containsType(name) })
}

// An envoyReader collects the filter chains of one document.
type envoyReader struct {
	objectDecoder
	documentPlace Place
	chains        []Chain
}

func (r *reader) readEnvoyConfig(at Place, n *node) {
	e := &envoyReader{objectDecoder: objectDecoder{root: n}, documentPlace: at}
	switch {
	case n.kind == kindList && isFilter(n.items[0]):
		e.readChain("", 0, &node{line: n.line, kind: kindObject, members: []objectMember{{"filters", n.line, n}}})
	case n.kind == kindList:
		for i, l := range n.items {
			if isChain(l) {
				e.readChain("", i, l)
			} else {
				e.readListener(l)
			}
		}
	case isChain(n):
		e.readChain("", 0, n)
	case isFilter(n):
		e.readChain("", 0, &node{
			line: n.line, kind: kindObject,
			members: []objectMember{{"filters", n.line, &node{line: n.line, kind: kindList, items: []*node{n}}}},
		})
	case n.get("configs") != nil:
		for _, c := range n.protoList("configs") {
			e.readDumpSection(c)
		}
	case n.get("resources") != nil:
		for _, l := range n.protoList("resources") {
			if isListener(l) {
				e.readListener(l)
			}
		}
	default:
		e.readListener(n)
	}
	if len(e.chains) == 0 && len(e.objectDecoder.errs) == 0 {
		r.ignore(at, "Envoy configuration", "has no filter chains")
	}
	r.collectErrors(at, "", &e.objectDecoder)
	r.set.Chains = append(r.set.Chains, e.chains...)
}

// readDumpSection reads the listeners in one section of a config_dump. For a
// dynamic listener it uses the active state, or the warming state if there is
// no active one.
func (e *envoyReader) readDumpSection(c *node) {
	if strings.HasSuffix(c.stringField("@type"), ".ListenersConfigDump") {
		for _, l := range c.protoList("static_listeners") {
			e.readListener(l.get("listener"))
		}
		for _, l := range c.protoList("dynamic_listeners") {
			state := l.protoField("active_state")
			if state == nil {
				state = l.protoField("warming_state")
			}
			e.readListener(state.get("listener"))
		}
	} else if isListener(c) {
		e.readListener(c)
	}
}

func (e *envoyReader) readListener(l *node) {
	if l == nil {
		return
	}
	all := l.protoList("filter_chains")
	if c := l.protoField("default_filter_chain"); c != nil {
		all = append(all, c)
	}
	for i, c := range all {
		e.readChain(l.protoString("name"), i, c)
	}
}

func (e *envoyReader) readChain(listener string, i int, c *node) {
	chain := Chain{Listener: listener, Name: cmp.Or(c.protoString("name"), fmt.Sprintf("#%d", i)), Place: e.placeOf(c)}
	e.readFilters(&chain, c.protoList("filters"))
	e.chains = append(e.chains, chain)
}

func (e *envoyReader) placeOf(n *node) Place {
	p := e.documentPlace
	p.Line = n.line
	return p
}

func (e *envoyReader) addError(n *node, field, format string, args ...any) {
	e.objectDecoder.errs = append(e.objectDecoder.errs, &Error{
		Place: e.placeOf(n), Field: field, Problem: fmt.Sprintf(format, args...),
	})
}

const (
	typeHTTPRBAC              = "envoy.extensions.filters.http.rbac.v3.RBAC"
	typeNetworkRBAC           = "envoy.extensions.filters.network.rbac.v3.RBAC"
	typeRBACPerRoute          = "envoy.extensions.filters.http.rbac.v3.RBACPerRoute"
	typeHTTPConnectionManager = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
)

func (e *envoyReader) readFilters(chain *Chain, filters []*node) {
	for _, n := range filters {
		f := Filter{Name: n.protoString("name"), Place: e.placeOf(n), config: n.protoField("typed_config")}
		if n.stringField("@type") != "" { // n is only the typed configuration
			f.config = n
		}
		if f.config != nil {
			url := cmp.Or(f.config.protoString("type_url"), f.config.stringField("@type"))
			f.Type = url[strings.LastIndexByte(url, '/')+1:]
		}
		at := fmt.Sprintf("chain %s, filter %s", chain, f.Name)
		switch f.Type {
		case typeHTTPRBAC:
			f.HTTP, chain.HTTP = &httpv3.RBAC{}, true
			e.decodeFilterConfig(at, f.config, f.HTTP)
		case typeNetworkRBAC:
			f.Network = &networkv3.RBAC{}
			e.decodeFilterConfig(at, f.config, f.Network)
		case typeHTTPConnectionManager:
			chain.HTTP, chain.PathOptions, chain.HasPerRouteRBAC = true, pathOptions(f.config),
				f.config.containsType(typeRBACPerRoute)
			chain.Filters = append(chain.Filters, f)
			e.readFilters(chain, f.config.protoList("http_filters"))
			continue
		}
		chain.Filters = append(chain.Filters, f)
	}
}

// decodeFilterConfig decodes the filter configuration n into a message. Unknown
// fields and extensions are errors, because they could make the filter
// stricter.
func (e *envoyReader) decodeFilterConfig(at string, n *node, into proto.Message) {
	plain := *n
	plain.members = nil
	for _, m := range n.members {
		if m.name != "@type" {
			plain.members = append(plain.members, m)
		}
	}
	if err := protojson.Unmarshal(plain.toJSON(), into); err != nil {
		e.addError(n, at, "%s", protoErrorMessage(err))
	}
}

func pathOptions(hcm *node) pathnorm.Options {
	is := func(name string) bool {
		v := hcm.protoField(name)
		if v != nil && v.kind == kindObject { // a BoolValue may be written as an object
			v = v.get("value")
		}
		return v != nil && v.text == "true"
	}
	escaped := hcm.protoString("path_with_escaped_slashes_action")
	return pathnorm.Options{
		Normalize: is("normalize_path"), MergeSlashes: is("merge_slashes"),
		UnescapeSlashes: strings.HasPrefix(escaped, "UNESCAPE") || strings.HasPrefix(escaped, "REJECT"),
	}
}
