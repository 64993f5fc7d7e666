package ztunnel

import (
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"istio.io/istio/pkg/workloadapi/security"

	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// TestPolicyMatching verifies the reference with which the other tests evaluate the policies that
// istiod sends to ztunnel. If [BinaryEnvVar] names a real ztunnel, that must agree too. The client
// is cluster.local/ns/default/sa/waypoint, and it connects to port 8080.
func TestPolicyMatching(t *testing.T) {
	const (
		empty     = `{}` // what istiod leaves of HTTP attributes
		port      = `{"destinationPorts": [8080]}`
		otherPort = `{"destinationPorts": [80]}`
	)
	for name, c := range map[string]struct {
		clauses     [][]string
		deny, allow bool // whether the rule matches with that action
	}{
		"no clause":                        {nil, true, true},
		"port":                             {[][]string{{port}}, true, true},
		"other port":                       {[][]string{{otherPort}}, false, false},
		"only HTTP":                        {[][]string{{empty}}, true, false},
		"HTTP or the port":                 {[][]string{{empty, port}}, true, true},
		"HTTP or another port":             {[][]string{{otherPort, empty}}, true, false},
		"HTTP and the port":                {[][]string{{empty}, {port}}, true, false},
		"HTTP and another port":            {[][]string{{empty}, {otherPort}}, false, false},
		"trust domain":                     {[][]string{{`{"principals": [{"prefix": "cluster.local/"}]}`}}, true, true},
		"excluded trust domain":            {[][]string{{`{"notPrincipals": [{"prefix": "cluster.local/"}]}`}}, false, false},
		"suffix of the principal":          {[][]string{{`{"principals": [{"suffix": "/sa/waypoint"}]}`}}, true, true},
		"wildcard inside of the namespace": {[][]string{{`{"namespaces": [{"exact": "de*t"}]}`}}, false, false},
	} {
		matchesByAction := map[security.Action]bool{security.Action_DENY: c.deny, security.Action_ALLOW: c.allow}
		for action, want := range matchesByAction {
			t.Run(name+"/"+action.String(), func(t *testing.T) {
				connection := ztun.ConnInfoForAuthz{
					Principal:   strings.TrimPrefix(waypointIdentity, "spiffe://"),
					Destination: netip.MustParseAddrPort(openPort),
				}
				if got := connection.MatchesPolicy(xdsPolicy(t, action, c.clauses)); got != want {
					t.Errorf("the reference matches = %v, want %v", got, want)
				}
				if os.Getenv(BinaryEnvVar) == "" {
					return
				}
				isAllowed := realZtunnelAllows(t, localPolicy(action, c.clauses))
				if got := isAllowed == (action == security.Action_ALLOW); got != want {
					t.Errorf("ztunnel matches = %v, want %v", got, want)
				}
			})
		}
	}
}

func xdsPolicy(t *testing.T, action security.Action, clauses [][]string) *security.Authorization {
	group := &security.Group{}
	for _, clause := range clauses {
		rules := &security.Rules{}
		testutil.NoError(t, protojson.Unmarshal([]byte(`{"matches": [`+strings.Join(clause, ",")+`]}`), rules))
		group.Rules = append(group.Rules, rules)
	}
	return &security.Authorization{Action: action, Groups: []*security.Group{group}}
}

// localPolicy is like xdsPolicy for the format of ztunnel's configuration file.
func localPolicy(action security.Action, clauses [][]string) string {
	var lists []string
	for _, clause := range clauses {
		lists = append(lists, "["+strings.Join(clause, ", ")+"]")
	}
	rule := stringMatchPattern.ReplaceAllStringFunc(strings.Join(lists, ", "), func(match string) string {
		parts := stringMatchPattern.FindStringSubmatch(match)
		return "!" + capitalized(parts[1]) + " " + parts[2]
	})
	return "{name: p, namespace: default, scope: Namespace, dryRun: false, action: " + capitalized(action.String()) + ", rules: [[" + rule + "]]}"
}

var stringMatchPattern = regexp.MustCompile(`\{"(exact|prefix|suffix)": ("[^"]*")\}`)

func capitalized(word string) string { return strings.ToUpper(word[:1]) + strings.ToLower(word[1:]) }

// realZtunnelAllows reports whether a ztunnel with the given policy accepts a tunnel to its pod.
func realZtunnelAllows(t *testing.T, policy string) bool {
	p := realServerWithPolicies(t, policy)
	raw, err := p.hbone()
	testutil.NoError(t, err)
	conn, err := hbonepeer.NewClientConn(raw)
	testutil.NoError(t, err)
	defer conn.Close()
	_, err = conn.Connect(openPort)
	if err != nil && !strings.Contains(err.Error(), "401") {
		t.Fatalf("CONNECT failed with %v, want success or 401", err)
	}
	return err == nil
}
