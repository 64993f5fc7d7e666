package manifest

import (
	"bytes"
	"cmp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// This file reads the settings of a filter chain that its RBAC rules depend on.

// A FilterRole is the part that a filter has in enforcing policies. Its value is
// the last part of the filter's canonical name.
type FilterRole string

// These are the roles of filters.
const (
	RoleNone     FilterRole = ""
	RoleRBAC     FilterRole = "rbac"
	RoleExtAuthz FilterRole = "ext_authz"
	RoleJWT      FilterRole = "jwt_authn"
)

// Role returns the role that the type of f gives it.
func (f *EnvoyFilterConfig) Role() FilterRole {
	switch {
	case f.HTTPRBAC != nil, f.NetworkRBAC != nil:
		return RoleRBAC
	case strings.HasSuffix(f.TypeName, ".ext_authz.v3.ExtAuthz"):
		return RoleExtAuthz
	case strings.HasSuffix(f.TypeName, ".jwt_authn.v3.JwtAuthentication"):
		return RoleJWT
	}
	return RoleNone
}

// Decode decodes the configuration of f, which must have a [FilterRole], into a
// message of its type. Unknown fields are errors.
func (f *EnvoyFilterConfig) Decode(into proto.Message) error {
	return protojson.Unmarshal(f.rawConfig.without("@type").toJSON(), into)
}

// Mentions reports whether the spec of u contains text. The spec is searched as
// JSON without white space.
func (u *Unknown) Mentions(text string) bool { return bytes.Contains(u.text, []byte(text)) }

// findOverrides sets the fields of chain that describe the per-route settings of
// its HTTP connection manager.
func (e *envoyConfigReader) findOverrides(chain *FilterChain, hcm *documentNode) {
	routes := hcm.memberByProtoName("route_config")
	if rds := hcm.memberValue("rds"); rds != nil {
		name := rds.protoString("route_config_name")
		routes = e.routes[name]
		if routes == nil {
			chain.MissingRoutes = name
		}
	}
	chain.routes = readChainRoutes(routes)
	configured := map[string]bool{}
	routes.addConfiguredFilters(configured)
	// An upgrade, such as a WebSocket, can replace the whole list of filters.
	replacesFilters := false
	for _, upgrade := range hcm.protoList("upgrade_configs") {
		replacesFilters = replacesFilters || len(upgrade.protoList("filters")) > 0
	}
	const canonicalPrefix = "envoy.filters.http."
	for i := range chain.Filters {
		f := &chain.Filters[i]
		if f.Role() == RoleNone {
			continue
		}
		canonicalName := canonicalPrefix + string(f.Role())
		if replacesFilters || configured[f.Name] || configured[canonicalName] {
			chain.OverriddenFilter = cmp.Or(f.Name, canonicalName)
			return
		}
	}
	if routes.containsType(typeRBACPerRoute) {
		chain.OverriddenFilter = canonicalPrefix + string(RoleRBAC)
	}
}

// addConfiguredFilters adds to names the filters for which n has a per-route
// setting at any depth, such as on a virtual host or a weighted cluster.
func (n *documentNode) addConfiguredFilters(names map[string]bool) {
	if n == nil {
		return
	}
	for _, item := range n.listItems {
		item.addConfiguredFilters(names)
	}
	for _, m := range n.objectMembers {
		if m.name != "typed_per_filter_config" && m.name != "typedPerFilterConfig" {
			m.value.addConfiguredFilters(names)
			continue
		}
		for _, setting := range m.value.objectMembers {
			names[setting.name] = true
		}
	}
}

// ClientAddressOptions holds the settings with which an HTTP connection manager
// selects the remote IP. istiod gives a waypoint the zero value.
type ClientAddressOptions struct {
	TrustedHops      int  // xff_num_trusted_hops
	UseRemoteAddress bool // use_remote_address
	HasDetectors     bool // original_ip_detection_extensions is not empty
}

func clientAddressFromHCM(hcm *documentNode) ClientAddressOptions {
	o := ClientAddressOptions{
		UseRemoteAddress: hcm.protoBool("use_remote_address"),
		HasDetectors:     len(hcm.protoList("original_ip_detection_extensions")) > 0,
	}
	if hops := hcm.memberByProtoName("xff_num_trusted_hops"); hops != nil {
		o.TrustedHops, _ = strconv.Atoi(hops.scalarText) // a proxy dumps only numbers
	}
	return o
}

func pathNormalizationFromHCM(hcm *documentNode) pathnorm.Options {
	escaped := hcm.protoString("path_with_escaped_slashes_action")
	return pathnorm.Options{
		Normalize:       hcm.protoBool("normalize_path"),
		MergeSlashes:    hcm.protoBool("merge_slashes"),
		UnescapeSlashes: strings.HasPrefix(escaped, "UNESCAPE") || strings.HasPrefix(escaped, "REJECT"),
	}
}

func (n *documentNode) protoBool(name string) bool {
	v := n.memberByProtoName(name)
	if v != nil && v.kind == kindObject { // a BoolValue may be written as an object
		v = v.memberValue("value")
	}
	return v != nil && v.scalarText == "true"
}
