package testmesh

import (
	"cmp"
	"encoding/json"
	"fmt"
)

// Policy is what the service's AuthorizationPolicies (action ALLOW) say. Requests of the client ("default/client") with one
// method pass, those with another method do not.
type Policy struct {
	// Method that passes; "": GET.
	Method string
	// Count of policies; 0: 1. Only the last one matches; those before it name other paths and, with Principal, other clients.
	Count int
	// Templates makes the paths of the others templates that differ in the middle ("/{*}/cart-00017/{*}"): no index finds the
	// few of them that may match, so they have to be tried one by one. Such a path as [TemplatePath] takes part of the way.
	UsePathTemplates bool
	// Principal makes the rules name the client's identity besides the method.
	MatchPrincipal bool
}

// ClientSPIFFE is whom [Policy] lets in.
const ClientSPIFFE = "spiffe://cluster.local/ns/default/sa/client"

type jsonObject = map[string]any

// rules is the RBAC that istiod makes of the policies for HTTP: one entry for each rule, in each dimension an "and" of "or"s.
func (p Policy) httpRules() ([]byte, error) {
	return p.encode(func(i int, last bool) []any {
		allOf := []any{
			anyOf(jsonObject{
				"header": jsonObject{
					"name":         ":method",
					"string_match": jsonObject{"exact": cmp.Or(p.Method, "GET"), "ignore_case": true},
				},
			}),
		}
		if !last {
			allOf = append(allOf, anyOf(p.unmatchedPathRule(i)))
		}
		return allOf
	})
}

// tcpRules is the RBAC for a TCP port. A rule about methods or paths is left out there, so without Principal nobody is let in.
func (p Policy) tcpRules() ([]byte, error) {
	if !p.MatchPrincipal {
		return []byte("{}"), nil
	}
	return p.encode(func(int, bool) []any { return []any{jsonObject{"any": true}} })
}

func (p Policy) encode(permissions func(i int, last bool) []any) ([]byte, error) {
	policies := jsonObject{}
	n := max(p.Count, 1)
	for i := range n {
		name, client := "allow-get", ClientSPIFFE
		last := i == n-1
		if !last {
			name, client = fmt.Sprintf("allow-%05d", i),
				fmt.Sprintf("spiffe://cluster.local/ns/default/sa/client-%d", i)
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

// TemplatePath is a path that looks like those of [Policy.Templates].
const TemplatePath = "/shop/cart-items/7"

// elsewhere is a rule about a path that nobody asks for.
func (p Policy) unmatchedPathRule(i int) jsonObject {
	if !p.UsePathTemplates {
		return jsonObject{"url_path": jsonObject{"path": jsonObject{"exact": fmt.Sprintf("/elsewhere/%d", i)}}}
	}
	return jsonObject{"uri_template": jsonObject{"name": "uri-template", "typed_config": jsonObject{
		"@type":         "type.googleapis.com/envoy.extensions.path.match.uri_template.v3.UriTemplateMatchConfig",
		"path_template": fmt.Sprintf("/*/cart-%05d/*", i),
	}}}
}

func anyOf(rule jsonObject) jsonObject {
	return jsonObject{"or_rules": jsonObject{"rules": []any{rule}}}
}
