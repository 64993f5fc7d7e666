package policytest_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policytest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestWildcardWarnings(t *testing.T) {
	for fields, want := range map[string]string{
		`to: GET /admin/export`:                             "",
		`to: GET /admin/%2A`:                                "",
		`to: "GET /admin/*"`:                                "path",
		`from: [a/b, c/d], to: ["GET /a/*", "GET /b/{**}"]`: "path",
		`to: "* /admin"`:                                    "method",
		`from: "reports/*"`:                                 "source",
		`for: "Service/shop/*"`:                             "for",
		`host: "*.example"`:                                 "host",
		`scheme: "http*"`:                                   "scheme",
		`sni: "*.example"`:                                  "sni",
		`headers: {key: [a, "secret*"]}`:                    `the header "key"`,
		`jwt: {iss: a, realm: {roles: ["secret*"]}}`:        "jwt",
		`metadata: {filter: {key: "secret*"}}`:              "metadata",
	} {
		cases, err := policytest.Parse("cases.yaml", []byte("cases:\n- {name: a*, expect: deny, "+fields+"}"))
		testutil.NoError(t, err)
		got := policytest.WildcardWarnings(cases)
		if want == "" {
			if got != nil {
				t.Errorf("%s: warnings = %q, want none", fields, got)
			}
			continue
		}
		prefix := "cases.yaml:2: * in " + want + " is literal"
		if len(got) != 1 || !strings.HasPrefix(got[0], prefix) || strings.Contains(got[0], "secret") {
			t.Errorf("%s: warnings = %q, want one that starts with %q and has no value", fields, got, prefix)
		}
	}
}
