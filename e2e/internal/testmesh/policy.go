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
	Templates bool
	// Principal makes the rules name the client's identity besides the method.
	Principal bool
}

// ClientSPIFFE is whom [Policy] lets in.
const ClientSPIFFE = "spiffe://cluster.local/ns/default/sa/client"

type object = map[string]any

// rules is the RBAC that istiod makes of the policies for HTTP: one entry for each rule, in each dimension an "and" of "or"s.
func (p Policy) rules() ([]byte, error) {
	return p.encode(func(i int, last bool) []any {
		allOf := []any{anyOf(object{"header": object{"name": ":method", "string_match": object{"exact": cmp.Or(p.Method, "GET"), "ignore_case": true}}})}
		if !last {
			allOf = append(allOf, anyOf(p.elsewhere(i)))
		}
		return allOf
	})
}

// tcpRules is the RBAC for a TCP port. A rule about methods or paths is left out there, so without Principal nobody is let in.
func (p Policy) tcpRules() ([]byte, error) {
	if !p.Principal {
		return []byte("{}"), nil
	}
	return p.encode(func(int, bool) []any { return []any{object{"any": true}} })
}

func (p Policy) encode(permissions func(i int, last bool) []any) ([]byte, error) {
	policies := object{}
	n := max(p.Count, 1)
	for i := range n {
		name, client := "allow-get", ClientSPIFFE
		last := i == n-1
		if !last {
			name, client = fmt.Sprintf("allow-%05d", i), fmt.Sprintf("spiffe://cluster.local/ns/default/sa/client-%d", i)
		}
		from := object{"any": true}
		if p.Principal {
			from = object{"or_ids": object{"ids": []any{object{"filter_state": object{
				"key": "io.istio.peer_principal", "string_match": object{"exact": client}}}}}}
		}
		policies["ns[default]-policy["+name+"]-rule[0]"] = object{
			"permissions": []any{object{"and_rules": object{"rules": permissions(i, last)}}},
			"principals":  []any{object{"and_ids": object{"ids": []any{from}}}},
		}
	}
	return json.Marshal(object{"policies": policies})
}

// TemplatePath is a path that looks like those of [Policy.Templates].
const TemplatePath = "/shop/cart-items/7"

// elsewhere is a rule about a path that nobody asks for.
func (p Policy) elsewhere(i int) object {
	if !p.Templates {
		return object{"url_path": object{"path": object{"exact": fmt.Sprintf("/elsewhere/%d", i)}}}
	}
	return object{"uri_template": object{"name": "uri-template", "typed_config": object{
		"@type":         "type.googleapis.com/envoy.extensions.path.match.uri_template.v3.UriTemplateMatchConfig",
		"path_template": fmt.Sprintf("/*/cart-%05d/*", i),
	}}}
}

func anyOf(rule object) object {
	return object{"or_rules": object{"rules": []any{rule}}}
}
