package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A safetyStory gives the Services of account cart their own policies and TCP
// ports, and does what the commands print.
type safetyStory struct {
	accountStory
	// reports holds the output of status by the state of the cluster.
	reports map[string]string
}

const principalPrefix = "cluster.local/ns/shop/sa/"

// addPolicy creates or replaces a policy with a random rule.
func (s *safetyStory) addPolicy(name, target string) {
	const ops = "from: [{source: {principals: [" + principalPrefix + "ops]}}]"
	rule := s.pick(ops, ops, "to: [{operation: {methods: [GET]}}]", "to: [{operation: {methods: [POST]}}]",
		ops+", to: [{operation: {methods: [PUT]}}]", `to: [{operation: {ports: ["8080", "9000"]}}]`,
		`to: [{operation: {ports: ["80"], methods: [GET]}}]`)
	s.do("remove AuthorizationPolicy shop/%s", name)
	s.do("patch AuthorizationPolicy shop/%s {spec: {targetRefs: [{%s}], action: %s, rules: [{%s}]}}",
		name, target, s.pick("ALLOW", "ALLOW", "DENY"), rule)
}

func (s *safetyStory) addService(name string) {
	const web, admin, tcp = "{name: http, port: 80}", "{name: http-admin, port: 8080}", "{name: tcp, port: 9000}"
	s.do("remove Service shop/%s", name)
	s.do("remove AuthorizationPolicy shop/%s", name)
	s.do("patch Service shop/%s {spec: {selector: {app: %s}, ports: [%s]}}",
		name, s.pick("cart", "worker"), s.pick(web, admin, tcp, web+", "+tcp))
	if s.random.IntN(2) == 0 {
		s.addPolicy(name, "SERVICE: "+name)
	}
}

func (s *safetyStory) lockPods() {
	var principals []string
	for _, account := range strings.Fields(s.pick("cart-waypoint", "cart-waypoint", "cart-waypoint ops", "waypoint cart-waypoint")) {
		principals = append(principals, principalPrefix+account)
	}
	s.do("patch AuthorizationPolicy shop/pods {spec: {selector: {matchLabels: {app: %s}}, rules: [{from: [{source: {principals: [%s]}}]}]}}",
		s.pick("cart", "worker"), strings.Join(principals, ", "))
}

// sync applies the unchanged manifest of a policy for the namespace's waypoint.
func (s *safetyStory) sync(name string) {
	if len(listAt(s.objects["AuthorizationPolicy shop/"+name], "spec", "targetRefs")) > 1 {
		s.do("patch AuthorizationPolicy shop/%s {spec: {targetRefs: [{GATEWAY: waypoint}]}}", name)
	}
}

func (s *safetyStory) change() {
	switch s.random.IntN(10) {
	case 0, 1, 2, 3:
		s.addService(s.pick("admin", "cache"))
	case 4:
		s.addPolicy("own", "GATEWAY: cart-waypoint")
	case 5:
		s.addPolicy("cart", "SERVICE: cart")
	case 6:
		s.lockPods()
	case 7:
		s.deploy("worker", "cart")
	case 8:
		s.sync(s.pick("first", "later"))
	default:
		if s.inherits {
			s.addPolicy("later", "GATEWAY: waypoint")
		}
	}
}

// checkNothingOpened verifies the safety rule for the change from the state before.
func (s *safetyStory) checkNothingOpened(before objectSet) {
	was, is := newOracle(before), newOracle(s.objects)
	for _, r := range is.requests() {
		if r.kind == "Service" && r.method == "" && was.allows(r) && is.isClosedByAccident(r) {
			s.t.Fatalf("%sthe TCP port of %+v was closed", s.log, r)
		}
		if was.allows(r) || !is.allows(r) {
			continue
		}
		// A cut-off destination may return, as far as its policies allow.
		isMeant := slices.ContainsFunc(was.waypoints(r), func(w string) bool { return was.waypointAllows(r, w) })
		if !was.isCutOff(r) || !isMeant {
			s.t.Fatalf("%s%+v was denied, and is now allowed", s.log, r)
		}
	}
}

// changedDecision returns a request that is decided differently than in the state
// before, or "" if there is none.
func (s *safetyStory) changedDecision(before objectSet) string {
	was, is := newOracle(before), newOracle(s.objects)
	for _, r := range is.requests() {
		if was.allows(r) != is.allows(r) {
			return fmt.Sprintf("%+v", r)
		}
	}
	return ""
}

// report is like [accountStory.report], but checks no state twice.
func (s *safetyStory) report() string {
	if report, known := s.reports[s.gateway+encodeJSON(s.objects)]; known {
		return report
	}
	report := s.accountStory.report()
	s.reports[s.gateway+encodeJSON(s.objects)] = report
	return report
}

// failsAt reports whether the named waypoint exists, and status fails for it.
func (s *safetyStory) failsAt(gateway string) bool {
	isUnused := gateway == "waypoint" && !s.inherits
	if s.objects["Gateway shop/"+gateway] == nil || isUnused {
		return false
	}
	s.gateway = gateway
	defer func() { s.gateway = "cart-waypoint" }()
	return strings.Contains(s.report(), "\nfailed ")
}

// attempt runs a command without --force, and reports whether it was accepted.
func (s *safetyStory) attempt(command string) (output string, accepted bool) {
	before := maps.Clone(s.objects)
	output = s.do("quietly %s", command)
	after := s.objects
	s.objects = before
	if strings.Contains(output, "\nunsafe: ") || strings.Contains(output, "\nerror: ") {
		return output, false
	}
	// The namespace's waypoint may take over a failure in a rollback, and the
	// account's when it is created.
	s.log += "(before the command)\n"
	ownPassed := !s.failsAt("cart-waypoint")
	allPassed := ownPassed && !s.failsAt("waypoint")
	existed := before["Gateway shop/cart-waypoint"] != nil
	s.objects = after
	s.log += "(after the command)\n"
	s.checkNothingOpened(before)
	if (allPassed || (ownPassed && existed)) && s.failsAt("cart-waypoint") {
		s.t.Fatalf("%sthe command made status fail for the account's waypoint", s.log)
	}
	if allPassed && s.failsAt("waypoint") {
		s.t.Fatalf("%sthe command made status fail for the namespace's waypoint", s.log)
	}
	return output, true
}

var (
	printedApply     = regexp.MustCompile(`waypoint apply(?: --canary (\d+)%)?(?: --for (\S+))? --service-account cart -n shop( --yes)?`)
	printedExemption = regexp.MustCompile(`(?:To exempt|to leave) Service (shop/\w+)(?: where it is)?, give it the label ([-./=\w]+\w)`)
	printedPatch     = regexp.MustCompile(`fix: kubectl patch authorizationpolicy\S+ (\S+) -n shop --type merge -p '(.*)'`)
)

// followFixes runs the fixes in the output of a command or of status.
func (s *safetyStory) followFixes(output string) {
	for _, m := range printedPatch.FindAllStringSubmatch(output, -1) {
		before := maps.Clone(s.objects)
		s.do("patch AuthorizationPolicy shop/%s %s", m[1], m[2])
		was, is := newOracle(before), newOracle(s.objects)
		for _, r := range is.requests() {
			if !was.allows(r) && is.allows(r) {
				s.t.Fatalf("%sthe printed patch allows %+v", s.log, r)
			}
		}
	}
	for _, m := range printedExemption.FindAllStringSubmatch(output, -1) {
		before := maps.Clone(s.objects)
		s.do("label Service %s %s", m[1], m[2])
		if r := s.changedDecision(before); r != "" {
			s.t.Fatalf("%sthe printed label changes the decision for %s", s.log, r)
		}
		if !strings.Contains(s.report(), "\nok account: Service "+m[1]) {
			s.t.Fatalf("%sstatus does not accept the printed label", s.log)
		}
	}
}

// followStatus runs the repair that status prints. It must work exactly if status
// does not say that it needs --force, which it may say only with a reason.
func (s *safetyStory) followStatus() {
	report := s.report()
	m := printedApply.FindStringSubmatch(report)
	if m == nil {
		return
	}
	command := fmt.Sprintf("apply cart-waypoint %s %s keep", cmp.Or(m[1], "100"), cmp.Or(m[2], "service"))
	output, accepted := s.attempt(command)
	if promised := m[3] != ""; accepted != promised {
		s.t.Fatalf("%sthe repair was accepted = %t, but status promised that = %t", s.log, accepted, promised)
	}
	if accepted {
		return
	}
	before := maps.Clone(s.objects)
	s.do("quietly %s", command) // with --force
	// The oracle does not know the share of a canary, or every port of a pod.
	isExact := m[1] == "" && !strings.Contains(output, "Workload ")
	if isExact && s.changedDecision(before) == "" && !s.failsAt("cart-waypoint") && !s.failsAt("waypoint") {
		s.t.Fatalf("%sthe repair was rejected, although it is harmless", s.log)
	}
	s.objects = before
	s.log += "(undone)\n"
	s.followFixes(s.pick(report, output))
}

// TestNothingOpensByAccident verifies that no command, and no fix that one prints,
// allows a denied request, closes a TCP port or makes status fail.
func TestNothingOpensByAccident(t *testing.T) {
	t.Parallel()
	for seed := range testutil.Scaled(40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := &safetyStory{reports: map[string]string{}}
			s.scenario = scenario{t: t, objects: objectSet{}, version: "1.31.0"}
			s.random = rand.New(rand.NewPCG(uint64(seed), 0))
			s.runAll(testutil.ReadFile(t, "testdata/cluster.txt"))
			s.play()
		})
	}
}

func (s *safetyStory) play() {
	s.gateway = "cart-waypoint"
	s.trafficType = s.pick("service", "service", "all")
	s.inherits = s.random.IntN(4) > 0
	s.deploy("cart", "cart")
	s.deploy("worker", "cart")
	s.deploy("web", "web")
	s.expose("web", "web")
	s.do("label Gateway shop/waypoint istio.io/waypoint-for=%s", s.pick("service", s.trafficType))
	if !s.inherits {
		s.do("label Namespace /shop istio.io/use-waypoint-")
	} else if s.random.IntN(2) == 0 {
		s.addPolicy("first", "GATEWAY: waypoint")
	}
	if _, accepted := s.attempt("apply cart-waypoint 100 " + s.trafficType + " a/ours"); !accepted {
		s.t.Fatalf("%sthe first apply was rejected", s.log)
	}
	s.do("patch Pod shop/cart-waypoint-0 {spec: {serviceAccountName: cart-waypoint, containers: [{name: istio-proxy}]}, RUNNING}")
	s.do("label Pod shop/cart-waypoint-0 %s=cart-waypoint istio.io/dataplane-mode=none", gatewayNameLabel)
	for range 3 {
		for range 1 + s.random.IntN(3) {
			s.change()
		}
		s.followStatus()
		command := s.pick("canary cart-waypoint 0", "canary cart-waypoint 50", "canary cart-waypoint 100",
			"apply cart-waypoint 100 "+s.pick("service", "all")+" a/ours", "delete cart-waypoint")
		output, _ := s.attempt(command)
		if s.objects["Gateway shop/cart-waypoint"] == nil {
			return
		}
		s.followFixes(output)
	}
}
