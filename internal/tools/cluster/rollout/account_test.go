package rollout

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An accountStory is the life of service account cart after "waypoint apply".
type accountStory struct {
	scenario
	random               *rand.Rand
	gateway, trafficType string
	inherits             bool     // the namespace has a waypoint
	locked               bool     // the pods admit only the account's waypoint
	policies             []string // each denies a method of its own
	log                  string
}

func (s *accountStory) pick(choices ...string) string { return choices[s.random.IntN(len(choices))] }

func (s *accountStory) do(format string, args ...any) string {
	out := s.runAll("$ " + fmt.Sprintf(format, args...))
	s.log += out
	return out
}

func (s *accountStory) deny(policy, gateway, method string) {
	s.do("patch AuthorizationPolicy shop/%s {spec: {targetRefs: [{GATEWAY: %s}], action: DENY, rules: [{to: [{operation: {methods: [%s]}}]}]}}",
		policy, gateway, method)
	addOnce(&s.policies, "%s", policy)
}

// deploy replaces a Deployment and its pods with those of its manifest.
func (s *accountStory) deploy(app, account string) {
	s.do("remove Deployment shop/%s", app)
	s.do("patch Deployment shop/%s {spec: {template: {metadata: {labels: {app: %[1]s}}, spec: {serviceAccountName: %s, containers: [{name: a, ports: [{containerPort: 80}]}]}}}}", app, account)
	s.scale(app, 1)
}

func (s *accountStory) scale(app string, replicas int) {
	template := objectAt(s.objects[objectKey("Deployment", "shop", app)], "spec", "template")
	for i := range 2 {
		pod := fmt.Sprintf("Pod shop/%s-%d", app, i)
		s.do("remove %s", pod)
		if i < replicas && template != nil {
			s.do("patch %s %s", pod, encodeJSON(template))
			s.do("patch %s {metadata: {annotations: {%s: enabled}, ownerReferences: [{kind: Deployment, apiVersion: apps/v1, name: %s}]}, RUNNING}",
				pod, redirectionAnnotation, app)
		}
	}
}

func (s *accountStory) expose(service, app string) {
	s.do("remove Service shop/%s", service)
	s.do("patch Service shop/%s {spec: {selector: {app: %s}, ports: [{name: http, port: 80}]}}", service, app)
}

// change makes an ordinary change. Service cart and its pods always exist.
func (s *accountStory) change() {
	switch s.random.IntN(9) {
	case 0:
		s.expose("cart", "cart")
	case 1, 2:
		s.expose(s.pick("api", "admin"), s.pick("cart", "worker"))
	case 3:
		s.deploy(s.pick("cart", "worker"), "cart")
	case 4:
		s.scale("worker", s.random.IntN(3))
	case 5:
		s.do("remove Service shop/%s", s.pick("api", "admin"))
	case 6:
		s.do("remove Deployment shop/worker")
		s.scale("worker", 0)
	case 7:
		s.expose("metrics", "cart")
		s.do("label Service shop/metrics istio.io/use-waypoint=none")
	default:
		if s.inherits {
			s.deny("old", "waypoint", "POST")
		}
	}
}

// truth works out from the labels alone what does not use the account's waypoint
// by accident, and whether a client notices that or a lost policy.
func (s *accountStory) truth() (strays []string, harmed bool) {
	for key, o := range s.objects {
		name, app := key, stringAt(o, "spec", "selector", "app")
		if o["kind"] == "Service" && s.trafficType == "workload" {
			continue
		}
		if o["kind"] == "Pod" && s.trafficType != "service" {
			app = stringAt(o, "metadata", "labels", "app")
			name = "Workload shop/" + app
		}
		waypoint := stringAt(o, "metadata", "labels", useWaypointLabel)
		account := stringAt(s.objects["Pod shop/"+app+"-0"], "spec", "serviceAccountName")
		if app == "" || waypoint == "none" || (account != "cart" && waypoint == "") {
			continue
		}
		if waypoint == "" {
			strays = append(strays, name)
			harmed = harmed || (s.locked && app == "cart" && o["kind"] == "Service")
			if s.locked && app == "cart" {
				continue
			}
			if s.inherits {
				waypoint = "waypoint"
			}
		}
		for _, policy := range s.policies {
			harmed = harmed || !s.objects.object("AuthorizationPolicy shop/"+policy).targetsGateway(waypoint)
		}
	}
	return strays, harmed
}

// report sets the conditions as istiod would, and returns the output of status.
func (s *accountStory) report() string {
	s.runAll("$ patch Gateway shop/" + s.gateway + " {PROGRAMMED}")
	for _, o := range s.namespace("shop").Services {
		s.runAll(fmt.Sprintf(`$ patch %s {status: {conditions: [{BOUND: "True", message: attached to waypoint shop/%s}]}}`,
			o.key(), cmp.Or(o.Metadata.Labels[useWaypointLabel], "waypoint")))
	}
	out := s.check("shop", s.gateway)
	s.log += out
	return out
}

// isRecorded reports whether an annotation shows that the waypoint is the account's.
func (s *accountStory) isRecorded() bool {
	for _, o := range s.objects {
		annotations := stringsAt(o, "metadata", "annotations")
		if annotations[accountsAnnotation] != "" || annotations[movedAnnotation] == "true" {
			return true
		}
	}
	return false
}

var repairPattern = regexp.MustCompile(`(?m)un: waypoint apply(?: --for (\S+))?(?: --name (\S+))? --service-account cart -n shop --yes$`)

func (s *accountStory) checkAndRepair() {
	strays, harmed := s.truth()
	report := s.report()
	// Without a record, the Gateway may have been made by hand for a single Service.
	if failed := strings.Contains(report, "\nfailed "); failed != harmed && (failed || s.isRecorded()) {
		s.t.Fatalf("%sstatus fails = %t, want %t", s.log, failed, harmed)
	}
	for _, name := range strays {
		if !strings.Contains(report, name+" of service account cart") {
			s.t.Fatalf("%sstatus does not name %s", s.log, name)
		}
	}
	repair := repairPattern.FindStringSubmatch(report)
	if want := harmed || len(strays) > 0; (repair != nil) != want {
		s.t.Fatalf("%sstatus prints the repair %q, want one = %t", s.log, repair, want)
	} else if !want {
		return
	}
	const metrics = "Service shop/metrics"
	optedOut := stringAt(s.objects[metrics], "metadata", "labels", useWaypointLabel) == "none"
	out := s.do("quietly apply %s 100 %s keep", cmp.Or(repair[2], "cart-waypoint"), cmp.Or(repair[1], "service"))
	if strings.Contains(out, "unsafe: ") || strings.Contains(out, "error: ") {
		s.t.Fatalf("%sthe repair was rejected", s.log)
	}
	if optedOut && s.trafficType != "workload" && !strings.Contains(out, "left out: "+metrics) {
		s.t.Fatalf("%sthe repair overrides an explicit label", s.log)
	}
	if strays, harmed = s.truth(); harmed || len(strays) > 0 {
		s.t.Fatalf("%safter the repair: harm = %t, strays = %q", s.log, harmed, strays)
	}
	if report = s.report(); strings.Contains(report, "\nfailed ") || repairPattern.MatchString(report) {
		s.t.Fatalf("%sstatus does not pass after the repair", s.log)
	}
}

// TestLaterChanges verifies that status fails exactly if a later change harms a
// client, and that the command that it prints repairs the harm.
func TestLaterChanges(t *testing.T) {
	t.Parallel()
	for seed := range testutil.Scaled(40) {
		s := &accountStory{
			scenario: scenario{t: t, objects: objectSet{}, version: "1.31.0"},
			random:   rand.New(rand.NewPCG(uint64(seed), 0)),
		}
		s.runAll(testutil.ReadFile(t, "testdata/cluster.txt"))
		s.gateway = s.pick("cart-waypoint", "custom")
		s.trafficType = s.pick("service", "all", "workload")
		s.inherits = s.random.IntN(2) == 0
		s.locked = s.random.IntN(3) == 0 && s.trafficType != "workload"
		s.deploy("cart", "cart")
		s.deploy("web", "web")
		s.expose("web", "web")
		if s.inherits {
			s.do("label Gateway shop/waypoint istio.io/waypoint-for=all")
			s.deny("old", "waypoint", "POST")
		} else {
			s.do("label Namespace /shop istio.io/use-waypoint-")
		}
		s.do("quietly apply %s 100 %s a/ours", s.gateway, s.trafficType)
		if s.gateway == "cart-waypoint" && s.random.IntN(2) == 0 { // as if it were made by hand
			s.do("annotate Gateway shop/cart-waypoint %s-", accountsAnnotation)
		}
		if s.random.IntN(3) > 0 {
			s.deny("own", s.gateway, "DELETE")
		}
		if s.locked {
			s.do("patch AuthorizationPolicy shop/pods {spec: {selector: {matchLabels: {app: cart}}, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/%s]}}]}]}}", s.gateway)
		}
		for range 3 {
			for range 1 + s.random.IntN(3) {
				s.change()
			}
			s.checkAndRepair()
		}
	}
}

func TestSwitchNamesOtherWaypoints(t *testing.T) {
	sn := twoWaypoints(t, nil)
	sn.kubectl = kubectl.Command{"oc", "--as", "dev", "--context", "a b"}
	want := []string{"waypoint shop/second is not included; run: waypoint switch second -n shop --revert --dry-run --context 'a b' --kubectl oc,--as,dev"}
	if got := sn.OtherSwitchNotes("waypoint", "", true); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
