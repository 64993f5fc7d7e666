package conformance

import (
	"cmp"
	_ "embed"
	"fmt"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

//go:embed matrix.yaml
var matrixYAML string

type object = map[string]any

// A matrixCase is an entry of matrix.yaml. It has Fields, Rules or Policies.
// [matrixCase.expand] reduces the first two forms to the last.
type matrixCase struct {
	Name    string
	Feature string // the row of the report; by default, the field
	// Since is the first Istio release that accepts the policies. FixedIn is the
	// first of which the decisions are required.
	Since, FixedIn string
	NeedsSourceIP  bool          // the decisions depend on the tester's address
	JWTRules       []object      // the issuer and the keys have defaults
	Base           matrixRequest // defaults for the requests

	// Fields lists policy fields and condition keys that mean the same. Each is
	// tested in an ALLOW, and negated in a DENY. Unless Brief is set, the first
	// is also tested the other way around.
	Fields, Values []string
	Brief          bool
	// MatchValues and MissValues replace Values for an attribute that the tester
	// cannot vary. Each list gets a rule with a path of its own.
	MatchValues, MissValues [][]string

	// Rules are tested in an ALLOW and in a DENY.
	Rules       []object
	Match, Miss []matrixRequest

	Policies    []matrixPolicy
	Allow, Deny []matrixRequest
}

type matrixPolicy struct {
	Action          string
	Rules           []object
	DryRun, Gateway bool
	OmitsAction     bool     // it relies on the default, which is ALLOW
	Annotations     object   // only without DryRun
	TargetRefs      []object // by default, the case's Service
}

// A matrixRequest lists how a request differs from "GET /" to port 80.
type matrixRequest struct {
	From               string // the account, without the matrix's prefix
	Elsewhere          bool   // the client is in another namespace
	Port               uint16
	Method, Host, Path string
	Headers            []string
	wireFormat
	// Claims and Signature describe a token; see [matrixKeys.sign]. It replaces
	// $TOKEN, and is a bearer token by default.
	Claims    object
	Signature string
	Unread    bool // the waypoint must not read the token
	// Odd marks a request that a correct proxy may reject. It is only sent where
	// it must not be allowed.
	Odd bool
}

// matrixCases returns one case for each Service of the matrix.
func matrixCases(namespace string) (all []matrixCase) {
	var values, rules []string
	const many = 70 // more than fit in a 64-bit mask
	for i := range many {
		values = append(values, fmt.Sprint("/unused", i))
		rules = append(rules, fmt.Sprintf("{to: [{operation: {paths: [/rule%d]}}]}", i))
	}
	text := strings.NewReplacer(
		"$MANY_RULES", strings.Join(rules, ", "),
		"$MANY", strings.Join(values, ", "),
		"$SA", "cluster.local/ns/$NS/sa/conformance",
		"$ISSUER", matrixIssuer,
	).Replace(matrixYAML)
	// In JSON, a namespace such as "no" stays a string.
	text = strings.NewReplacer(
		"$NS_START", cmp.Or(namespace[:len(namespace)-1], "_"),
		"$NS_END", cmp.Or(namespace[1:], "_"),
		"$NS_UPPER", strings.ToUpper(namespace),
		"$NS", namespace,
	).Replace(string(must(yaml.YAMLToJSON([]byte(text)))))
	var cases []matrixCase
	if err := yaml.UnmarshalStrict([]byte(text), &cases); err != nil {
		panic(err)
	}
	for _, c := range cases {
		all = append(all, c.expand()...)
	}
	return all
}

// must panics on an error, which only a mistake in the matrix can cause.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// predates reports whether v is known to be older than release, if there is one. A release
// of the newest minor version needs its patch number; see [istio.ParseVersion].
func predates(v istio.Version, release string) bool {
	return v != unknownVersion && v < must(istio.ParseVersion(release))
}

func (c matrixCase) expand() (all []matrixCase) {
	if c.Policies != nil {
		return []matrixCase{c}
	}
	if c.Rules != nil {
		return []matrixCase{c.withAction("ALLOW"), c.withAction("DENY")}
	}
	for i, field := range c.Fields {
		plain, negated := c.withField(field, false), c.withField(field, true)
		all = append(all, plain.withAction("ALLOW"), negated.withAction("DENY"))
		if i == 0 && !c.Brief {
			all = append(all, plain.withAction("DENY"), negated.withAction("ALLOW"))
		}
	}
	return all
}

// withField returns c with the rules that test field.
func (c matrixCase) withField(field string, negated bool) matrixCase {
	isKey := strings.Contains(field, ".")
	list := field
	if isKey {
		list = "values"
		c.Name += "-when"
	}
	if negated {
		list = "not" + strings.ToUpper(list[:1]) + list[1:]
		c.Name = "not-" + c.Name
	}
	feature := list
	if isKey {
		feature, _, _ = strings.Cut(field, "[")
	}
	c.Feature = cmp.Or(c.Feature, feature)
	rule := func(values []string) object {
		switch {
		case isKey:
			return object{"when": []object{{"key": field, list: values}}}
		case slices.Contains([]string{"hosts", "ports", "methods", "paths"}, field):
			return object{"to": []object{{"operation": object{list: values}}}}
		}
		return object{"from": []object{{"source": object{list: values}}}}
	}
	if c.Values != nil {
		c.Rules = []object{rule(c.Values)}
	}
	for i, values := range slices.Concat(c.MatchValues, c.MissValues) {
		r := matrixRequest{Path: fmt.Sprint("/rule", i)}
		c.Rules = append(c.Rules, rule(values))
		c.Rules[i]["to"] = []object{{"operation": object{"paths": []string{r.Path}}}}
		if i < len(c.MatchValues) {
			c.Match = append(c.Match, r)
		} else {
			c.Miss = append(c.Miss, r)
		}
	}
	if negated {
		c.Match, c.Miss = c.Miss, c.Match
	}
	return c
}

// withAction returns c with a policy that has its rules.
func (c matrixCase) withAction(action string) matrixCase {
	c.Name = strings.ToLower(action) + "-" + c.Name
	c.Policies = []matrixPolicy{{Action: action, Rules: c.Rules}}
	c.Allow = c.Match
	c.Deny = c.Miss
	if action == "DENY" {
		c.Allow, c.Deny = c.Deny, c.Allow
	}
	c.Allow = slices.DeleteFunc(slices.Clone(c.Allow), func(r matrixRequest) bool { return r.Odd })
	return c
}

func (c *matrixCase) port(r *matrixRequest) uint16 { return cmp.Or(r.Port, c.Base.Port, 80) }

func (r *matrixRequest) account() string {
	return GeneratedResourceNamePrefix + cmp.Or(r.From, "client")
}

// testsMethods reports whether a rule of p depends on a request's method.
func (p matrixPolicy) testsMethods() bool {
	return slices.ContainsFunc(p.Rules, func(rule object) bool { return hasKey(rule, "methods", "notMethods") })
}

// hasKey reports whether v, or any object within it, has one of the keys.
func hasKey(v any, keys ...string) bool {
	inside := func(v any) bool { return hasKey(v, keys...) }
	switch v := v.(type) {
	case object:
		for key, value := range v {
			if slices.Contains(keys, key) || inside(value) {
				return true
			}
		}
	case []object:
		return slices.ContainsFunc(v, func(o object) bool { return inside(o) })
	case []any:
		return slices.ContainsFunc(v, inside)
	}
	return false
}
