package authzcmd

import (
	"fmt"
	"strings"
	"testing"
)

// logOfPaths returns a waypoint's log with one request for each path.
func logOfPaths(paths ...string) (log string) {
	for _, path := range paths {
		log += strings.Replace(waypointLogLine("cart"), `"/a"`, `"`+path+`"`, 1)
	}
	return log
}

// repeatedNames returns pattern with each of 30 names, twice.
func repeatedNames(pattern string) (paths []string) {
	for i := range 60 {
		paths = append(paths, strings.ReplaceAll(pattern, "NAME", fmt.Sprintf("n%c%c", 'g'+i%6, 'g'+i%5)))
	}
	return paths
}

func TestSuggestWritesRulesForOddPaths(t *testing.T) {
	const maskedSlash = "/reset/token=(redacted)%2F(redacted)/now"
	mesh := waypointMesh()
	listed := meshWithWaypoint(waypointWithSetting(gowaypointImage, "GOWAYPOINT_KEEP_ESCAPED_SLASHES", "shop/cart"))
	rule := func(paths ...string) string {
		return "paths:\n        - " + strings.Join(paths, "\n        - ") + "\n"
	}
	fromBatch := strings.ReplaceAll(logOfPaths("/users/admin"), "sa/front", "sa/batch")
	runMissingWaypointCases(t, "suggest", []missingWaypointCase{
		{"a JWT", mesh, logOfPaths("/verify/(redacted)"), "", exitOK, rule(`"/verify/{*}"`)},
		{"a JWT as the whole path", mesh, logOfPaths("/(redacted)"), "", exitOK, rule(`"/eyJ*"`)},
		{"a masked query", mesh, logOfPaths("/cart?code=(redacted)"), "", exitOK, rule("/cart")},
		{"a session", mesh, logOfPaths("/cart;jsessionid=(redacted)"), "", exitOK, rule(`"/cart;jsessionid=*"`)},
		{"a session after an ID", mesh, logOfPaths("/orders/7;jsessionid=(redacted)"), "", exitOK, rule(`"/orders/{*}"`)},
		{"a token in a segment", mesh, logOfPaths("/reset/token=(redacted)/now"), "", exitOK, rule(`"/reset/{*}/now"`)},
		{
			"one escaped slash widens no wildcard", mesh, logOfPaths(append(repeatedNames("/users/NAME"), "/users/7%2Ftokens")...), "",
			exitOK, rule(`"/users/7%2Ftokens"`, `"/users/{*}"`),
		},
		{
			"many escaped slashes", mesh, logOfPaths(repeatedNames("/projects/team%2FNAME/issues")...), "", exitOK,
			"paths:\n        - \"/projects/team%2Fngg/issues\"\n",
		},
		{
			"the way to a wildcard", mesh, logOfPaths(repeatedNames("/projects/team%2FNAME/issues")...), "", exitOK,
			"spells 30 paths with an escaped slash, and denies other names; if the backend keeps %2F inside a segment, list the Service",
		},
		{
			"an escaped slash before an ID", mesh, logOfPaths("/projects/team%2Fshop/issues/7"), "", exitOK,
			rule(`"/projects/team%2Fshop/issues/{*}"`),
		},
		{"an escaped slash in a token", mesh, logOfPaths(maskedSlash), "", exitError, "list the Service in GOWAYPOINT_KEEP_ESCAPED_SLASHES"},
		{"a kept slash in a token", listed, logOfPaths(maskedSlash), "", exitOK, rule(`"/reset/{*}/now"`)},
		{
			"kept escaped slashes", listed, logOfPaths(repeatedNames("/projects/team%2FNAME/issues")...), "", exitOK,
			rule(`"/projects/{*}/issues"`),
		},
		{"another spelling of another client's path", mesh, logOfPaths("/users/7", "/users/Admin") + fromBatch, "", exitOK, "- /users/Admin"},
		{"a hidden dot segment", mesh, logOfPaths("/a", "/public/..%2Fadmin"), "", exitError, "(GET /public/..%2Fadmin from"},
		{
			"a parameter on another client's path", mesh, logOfPaths(append(repeatedNames("/users/NAME;v=1"), "/users/admin;v=1")...) + fromBatch,
			"", exitError, "(GET /users/admin;v=1 from",
		},
	})
}

func TestReplayOfMaskedPaths(t *testing.T) {
	const (
		token   = "/verify/(redacted)"
		session = "/cart;jsessionid=(redacted)"
		allowed = "1 allowed, 0 denied"
		denied  = "0 allowed, 1 denied"
		unknown = "the decision depends on the part of the path that the log has masked"
	)
	on := func(action, rule string) string {
		return waypointMesh() + policyYAML("p", cartTargetRef+", action: "+action+", rules: [{"+rule+"}]")
	}
	allow := func(fields string) string { return on("ALLOW", "to: [{operation: {"+fields+"}}]") }
	deny := func(fields string) string { return on("DENY", "to: [{operation: {"+fields+"}}]") }
	runMissingWaypointCases(t, "replay", []missingWaypointCase{
		{"template", allow(`paths: ["/verify/{*}"]`), logOfPaths(token), "", exitOK, allowed},
		{"prefix", deny(`paths: ["/verify/*"]`), logOfPaths(token), "", exitDenied, denied},
		{"another path", deny(`paths: ["/admin*", "/other/{*}", "*/edit"]`), logOfPaths(token + "/now"), "", exitOK, allowed},
		{"a segment that is no JWT", allow(`paths: ["/verify/{*}"], notPaths: [/verify/status]`), logOfPaths(token), "", exitOK, allowed},
		{"a doubtful value beside a certain one", allow(`paths: ["*.css", "/verify/*"]`), logOfPaths(token), "", exitOK, allowed},
		{"another method", deny(`methods: [POST], paths: ["*.php"]`), logOfPaths(token), "", exitOK, allowed},
		{"a masked query", allow(`paths: [/cart]`), logOfPaths("/cart?code=(redacted)"), "", exitOK, allowed},
		{"the parameter's name", allow(`paths: ["/cart;jsessionid=*"]`), logOfPaths(session), "", exitOK, allowed},

		{"the start of a JWT", allow(`paths: ["/verify/eyJ*"]`), logOfPaths(token), "", exitOK, allowed},
		{"more of a JWT", deny(`paths: ["/verify/eyJhbGciOiJub25l*"]`), logOfPaths(token), "", exitDenied, unknown},
		{"suffix", deny(`paths: ["*.php"]`), logOfPaths(token), "", exitDenied, unknown},
		{"exact value", allow(`paths: ["/cart;jsessionid=1"]`), logOfPaths(session), "", exitDenied, unknown},
		{"exception", deny(`notPaths: ["/r/token=a/{**}"]`), logOfPaths("/r/token=(redacted)/x"), "", exitDenied, unknown},
		{"another spelling", deny(`paths: ["/r/token=a"]`), logOfPaths("/R/Token=(redacted)/"), "", exitDenied, unknown},
		{"the placeholder in a rule", allow(`paths: ["` + token + `"]`), logOfPaths(token), "", exitDenied, unknown},
		{
			"a condition on the query", on("DENY", `when: [{key: "request.headers[:path]", values: ["/cart?code=1"]}]`),
			logOfPaths("/cart?code=(redacted)"), "", exitDenied, unknown,
		},
	})
}
