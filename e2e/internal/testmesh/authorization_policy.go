package testmesh

import (
	"cmp"
	"encoding/json"
	"fmt"
)

// AllowPolicyOptions describes the service's ALLOW AuthorizationPolicies. They
// allow requests from the client "default/client" with one method, and deny
// requests with any other method.
type AllowPolicyOptions struct {
	// AllowedMethod is the allowed method. The default is GET.
	AllowedMethod string
	// PolicyCount is the number of policies; zero means one. Only the last
	// policy matches. The earlier ones name other paths and, with
	// MatchPrincipal, other clients.
	PolicyCount int
	// UsePathTemplates gives the non-matching policies path templates that
	// differ in a middle segment, such as "/{*}/cart-00017/{*}". No index can
	// narrow these down, so they must be evaluated one by one. A path such as
	// [NearMissPathForURITemplates] partially matches each of them.
	UsePathTemplates bool
	// MatchPrincipal makes the rules match the client's identity in addition to
	// the method.
	MatchPrincipal bool
}

// ClientSPIFFE is the SPIFFE ID of the client that the policy of
// [AllowPolicyOptions] allows.
const ClientSPIFFE = "spiffe://cluster.local/ns/default/sa/client"

type jsonObject = map[string]any

// httpRBACRules returns, as JSON, the RBAC rules that istiod generates from p
// for an HTTP port. There is one RBAC policy per rule, whose permissions and
// principals are each an AND of ORs.
func (p AllowPolicyOptions) httpRBACRules() ([]byte, error) {
	return p.encodeRBACRules(func(i int, last bool) []any {
		allOf := []any{
			rbacOrPermission(jsonObject{
				"header": jsonObject{
					"name":         ":method",
					"string_match": jsonObject{"exact": cmp.Or(p.AllowedMethod, "GET"), "ignore_case": true},
				},
			}),
		}
		if !last {
			allOf = append(allOf, rbacOrPermission(p.nonMatchingPathPermission(i)))
		}
		return allOf
	})
}

// tcpRBACRules returns, as JSON, the RBAC rules for a TCP port. Rules on
// methods or paths are omitted for TCP, so all clients are denied unless
// MatchPrincipal is set.
func (p AllowPolicyOptions) tcpRBACRules() ([]byte, error) {
	if !p.MatchPrincipal {
		return []byte("{}"), nil
	}
	return p.encodeRBACRules(func(int, bool) []any { return []any{jsonObject{"any": true}} })
}

func (p AllowPolicyOptions) encodeRBACRules(permissions func(i int, last bool) []any) ([]byte, error) {
	policies := jsonObject{}
	n := max(p.PolicyCount, 1)
	for i := range n {
		name, client := "allow-get", ClientSPIFFE
		last := i == n-1
		if !last {
			name = fmt.Sprintf("allow-%05d", i)
			client = fmt.Sprintf("spiffe://cluster.local/ns/default/sa/client-%d", i)
		}
		from := jsonObject{"any": true}
		if p.MatchPrincipal {
			from = jsonObject{"or_ids": jsonObject{"ids": []any{jsonObject{"filter_state": jsonObject{
				"key": "io.istio.peer_principal", "string_match": jsonObject{"exact": client}}}}}}
		}
		policies["ns[default]-policy["+name+"]-rule[0]"] = jsonObject{
			"permissions": []any{jsonObject{"and_rules": jsonObject{"rules": permissions(i, last)}}},
			"principals":  []any{jsonObject{"and_ids": jsonObject{"ids": []any{from}}}},
		}
	}
	return json.Marshal(jsonObject{"policies": policies})
}

// NearMissPathForURITemplates is a request path that partially matches each
// path template that [AllowPolicyOptions.UsePathTemplates] generates, but fully
// matches none.
const NearMissPathForURITemplates = "/shop/cart-items/7"

// nonMatchingPathPermission returns an RBAC permission for a URL path that no
// test request has. The index i makes the path different for each generated
// policy.
func (p AllowPolicyOptions) nonMatchingPathPermission(i int) jsonObject {
	if !p.UsePathTemplates {
		return jsonObject{"url_path": jsonObject{"path": jsonObject{"exact": fmt.Sprintf("/elsewhere/%d", i)}}}
	}
	return jsonObject{"uri_template": jsonObject{"name": "uri-template", "typed_config": jsonObject{
		"@type":         "type.googleapis.com/envoy.extensions.path.match.uri_template.v3.UriTemplateMatchConfig",
		"path_template": fmt.Sprintf("/*/cart-%05d/*", i),
	}}}
}

func rbacOrPermission(rule jsonObject) jsonObject {
	return jsonObject{"or_rules": jsonObject{"rules": []any{rule}}}
}
