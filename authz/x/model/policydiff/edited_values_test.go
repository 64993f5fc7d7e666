package policydiff_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A modelRule has the values of each field. The last rule of a list is a DENY.
type modelRule map[string][]string

var (
	modelFields = []string{"namespaces", "methods", "paths", "notPaths"}
	modelPaths  = []string{"/a", "/b", "/c", "/admin/*", "/admin/keys"}
	modelValues = map[string][]string{
		"namespaces": strings.Fields("a b c d e f g h i"),
		"methods":    {"GET", "POST", "HEAD", "DELETE"},
		"paths":      modelPaths,
		"notPaths":   modelPaths,
	}
)

// modelDecisions decides every request that the values tell apart, without package authz.
func modelDecisions(rules []modelRule) (allowed []bool) {
	has := func(patterns []string, v string) bool {
		return slices.Contains(patterns, v) || (slices.Contains(patterns, "/admin/*") && strings.HasPrefix(v, "/admin/"))
	}
	all := func(field string) []string { return append(slices.Clone(modelValues[field]), "other") }
	for _, namespace := range all("namespaces") {
		for _, method := range all("methods") {
			for _, path := range all("paths") {
				matches := func(r modelRule) bool {
					for i, v := range []string{namespace, method, path} {
						if list := r[modelFields[i]]; len(list) > 0 && !has(list, v) {
							return false
						}
					}
					return !has(r["notPaths"], path)
				}
				allowed = append(allowed, slices.ContainsFunc(rules, matches) && !matches(rules[len(rules)-1]))
			}
		}
	}
	return allowed
}

func modelYAML(rules []modelRule) string {
	var texts []string
	for _, r := range rules {
		operation := maps.Clone(r)
		maps.DeleteFunc(operation, func(field string, list []string) bool { return field == "namespaces" || len(list) == 0 })
		var sections []string
		if len(r["namespaces"]) > 0 {
			sections = append(sections, "from: [{source: {namespaces: ["+strings.Join(r["namespaces"], ",")+"]}}]")
		}
		if len(operation) > 0 {
			sections = append(sections, fmt.Sprintf("to: [{operation: %s}]", testutil.Must(json.Marshal(operation))))
		}
		texts = append(texts, "{"+strings.Join(sections, ", ")+"}")
	}
	const policy = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: %s, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], action: %s, rules: [%s]}
`
	last := len(texts) - 1
	return fmt.Sprintf(policy+policy, "allow", "ALLOW", strings.Join(texts[:last], ", "), "deny", "DENY", texts[last])
}

// TestEveryEffectiveValueIsNamed makes random edits. A value must be in the report if
// undoing only its edit restores the old decision of some request.
func TestEveryEffectiveValueIsNamed(t *testing.T) {
	type edit struct {
		rule         int
		field, value string
	}
	toggle := func(rules []modelRule, e edit) []modelRule {
		rules = slices.Clone(rules)
		rules[e.rule] = maps.Clone(rules[e.rule])
		list := slices.Clone(rules[e.rule][e.field])
		if i := slices.Index(list, e.value); i >= 0 {
			list = slices.Delete(list, i, i+1)
		} else {
			list = append(list, e.value)
		}
		rules[e.rule][e.field] = list
		return rules
	}
	effective := 0
	for seed := range testutil.Scaled(200) {
		random := rand.New(rand.NewPCG(uint64(seed), 1))
		before := []modelRule{{}, {}, {}, {}}
		pick := func() edit {
			field := modelFields[random.IntN(7)%4]
			return edit{random.IntN(len(before)), field, modelValues[field][random.IntN(len(modelValues[field]))]}
		}
		for range 20 + random.IntN(60) {
			before = toggle(before, pick())
		}
		after := before
		edits := map[edit]bool{}
		for range 1 + random.IntN(10) {
			if e := pick(); !edits[e] {
				edits[e] = true
				after = toggle(after, e)
			}
		}
		text := modelYAML(after)
		if seed%2 == 1 { // rename the policies, and insert a rule outside the model
			text = strings.NewReplacer("metadata: {name: ", "metadata: {name: new-",
				"rules: [", "rules: [{from: [{source: {namespaces: [extra]}}]}, ").Replace(text)
		}
		report, err := policydiff.Compare(parsePolicyRevisionFromYAML(t, modelYAML(before)),
			parsePolicyRevisionFromYAML(t, text), policydiff.Options{NameValues: true})
		testutil.NoError(t, err)
		var named []string
		for _, c := range report.Changes {
			for _, v := range c.Values {
				for _, value := range v.Values {
					named = append(named, v.Field+" "+value)
				}
			}
		}
		named = slices.DeleteFunc(named, func(v string) bool { return v == "namespaces extra" })
		for _, value := range named {
			if !slices.ContainsFunc(slices.Collect(maps.Keys(edits)), func(e edit) bool { return e.field+" "+e.value == value }) {
				t.Errorf("seed %d: the report names %s, which was not edited\nbefore %v\nafter  %v", seed, value, before, after)
			}
		}
		if len(named) > 2*len(edits) {
			t.Errorf("seed %d: %d edits, but the report names %q", seed, len(edits), named)
		}
		was, is := modelDecisions(before), modelDecisions(after)
		for e := range edits {
			without := toggle(after, e)
			if len(without[e.rule][e.field]) == 0 && len(before[e.rule][e.field]) > 0 {
				continue // an empty list matches everything, which neither version does
			}
			for i, undone := range modelDecisions(without) {
				if was[i] == is[i] || undone == is[i] {
					continue
				}
				effective++
				if !slices.Contains(named, e.field+" "+e.value) {
					t.Errorf("seed %d: %v is not among %q\nbefore %v\nafter  %v", seed, e, named, before, after)
				}
				break
			}
		}
	}
	t.Logf("%d edited values change a decision", effective)
	if effective == 0 {
		t.Error("no edit changed a decision")
	}
}

func TestValuesAreComparedWithTheirOwnVersion(t *testing.T) {
	const (
		policy = `{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p, namespace: shop},
  spec: {targetRefs: [{kind: Service, group: "", name: cart}], rules: [%s]}}`
		rules = "{from: [{source: {namespaces: [%s]}}], to: [{operation: {paths: [%s]}}]}, " +
			"{from: [{source: {namespaces: [%s]}}], to: [{operation: {paths: [%s]}}]}"
		operations = "{to: [{operation: {methods: [%s], paths: [%s]}}, {operation: {methods: [%s], paths: [%s]}}]}"
		conditions = `{when: [{key: "request.headers[x]", values: [a, b, c]}, {key: "request.headers[x]", values: [%s]}]}`
	)
	for name, test := range map[string]struct{ before, after, want string }{
		"moved rules": {
			fmt.Sprintf(rules, "ops", "/a, /admin", "web", "/x"),
			fmt.Sprintf(rules, "web", "/x, /a, /admin", "ops", "/a, /admin, /q"),
			"/a /admin /q",
		},
		"moved operations": {
			fmt.Sprintf(operations, "GET", "/a, /admin", "PUT", "/x"),
			fmt.Sprintf(operations, "PUT", "/x, /a, /admin", "GET", "/a, /admin, /q"),
			"/a /admin /q",
		},
		"deleted rule": {
			fmt.Sprintf(rules, "ops", "/a, /b, /c", "web", "/x"),
			"{from: [{source: {namespaces: [web]}}], to: [{operation: {paths: [/x, /a, /b]}}]}",
			"/a /a /b /b /c ops",
		},
		"added operation": {
			"{to: [{operation: {methods: [GET], paths: [/a]}}]}",
			fmt.Sprintf(operations, "PUT", "/x", "GET", "/a, /b"),
			"/b /x PUT",
		},
		"repeated key": {fmt.Sprintf(conditions, "a"), fmt.Sprintf(conditions, "a, b, c"), "b c"},
	} {
		report, err := policydiff.Compare(parsePolicyRevisionFromYAML(t, "---\n"+fmt.Sprintf(policy, test.before)),
			parsePolicyRevisionFromYAML(t, "---\n"+fmt.Sprintf(policy, test.after)), policydiff.Options{NameValues: true})
		testutil.NoError(t, err)
		var named []string
		for _, c := range report.Changes {
			for _, v := range c.Values {
				named = append(named, v.Values...)
			}
		}
		slices.Sort(named)
		if got := strings.Join(named, " "); got != test.want {
			t.Errorf("%s: the report names %q, want %q", name, got, test.want)
		}
	}
}
