package rollout

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
)

const shopObjectsJSON = `
{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"shop","labels":{"istio.io/dataplane-mode":"ambient"NAMESPACE}}}
{"kind":"Pod","apiVersion":"v1","metadata":{"name":"cart-6f-x","namespace":"shop","labels":{"app":"cart","all":"yes"},"ownerReferences":[{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"cart-6f","controller":true}]},"spec":{"serviceAccountName":"cart","containers":[{"name":"a"}]}}
{"kind":"Pod","apiVersion":"v1","metadata":{"name":"web-0","namespace":"shop","labels":{"app":"web","all":"yes"},"ownerReferences":[{"apiVersion":"apps/v1","kind":"StatefulSet","name":"web","controller":true}]},"spec":{"serviceAccountName":"web","containers":[{"name":"a"}]}}
{"kind":"Service","apiVersion":"v1","metadata":{"name":"cart","namespace":"shop"},"spec":{"selector":{"app":"cart"},"ports":[{"name":"http","port":80}]}}
{"kind":"Service","apiVersion":"v1","metadata":{"name":"web","namespace":"shop"},"spec":{"selector":{"app":"web"},"ports":[{"name":"http","port":80}]}}
{"kind":"Service","apiVersion":"v1","metadata":{"name":"all","namespace":"shop"},"spec":{"selector":{"all":"yes"},"ports":[{"name":"http","port":80}]}}
{"kind":"Service","apiVersion":"v1","metadata":{"name":"external","namespace":"shop"},"spec":{"ports":[{"name":"http","port":80}]}}
{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"waypoint","namespace":"shop"},"spec":{"gatewayClassName":"istio-waypoint"}}
{"kind":"AuthorizationPolicy","apiVersion":"security.istio.io/v1","metadata":{"name":"read","namespace":"shop"},"spec":{"targetRefs":[{"group":"","kind":"Service","name":"cart"}],"rules":[{"to":[{"operation":{"methods":["GET"]}}]}]}}
`

// shopPodOwners are the owners of the pods in namespace shop, keyed by resource
// type and name.
var shopPodOwners = map[string]string{
	"ReplicaSet.v1.apps cart-6f": `{"kind":"ReplicaSet","apiVersion":"apps/v1","metadata":{"name":"cart-6f","namespace":"shop","ownerReferences":[{"apiVersion":"apps/v1","kind":"Deployment","name":"cart","controller":true}]},"spec":{"template":{"metadata":{}}}}`,
	"Deployment.v1.apps cart":    `{"kind":"Deployment","apiVersion":"apps/v1","metadata":{"name":"cart","namespace":"shop"},"spec":{"template":{"metadata":{}}}}`,
	"StatefulSet.v1.apps web":    `{"kind":"StatefulSet","apiVersion":"apps/v1","metadata":{"name":"web","namespace":"shop"},"spec":{"template":{"metadata":{}}}}`,
}

func fakeObjectGetter(all map[string]string) func(kind, name string) (*kubeObject, error) {
	return func(kind, name string) (*kubeObject, error) {
		text, ok := all[kind+" "+name]
		if !ok {
			return nil, fmt.Errorf("there is no %s %s", kind, name)
		}
		var o kubeObject
		return &o, json.Unmarshal([]byte(text), &o)
	}
}

// shopNamespaceState returns a namespace with one Service for the cart pods,
// one for the web pods and one for both, plus any additional objects that are
// passed as JSON. If waypoint is not empty, the namespace is labeled to use it.
func shopNamespaceState(t *testing.T, waypoint string, more ...string) *Snapshot {
	t.Helper()
	label := ""
	if waypoint != "" {
		label = `,"istio.io/use-waypoint":"` + waypoint + `"`
	}
	return parseState(t, strings.Replace(shopObjectsJSON, "NAMESPACE", label, 1)+strings.Join(more, "\n"))
}

func parseState(t *testing.T, objects string) *Snapshot {
	t.Helper()
	sn := &Snapshot{getObject: fakeObjectGetter(shopPodOwners)}
	sn.istio.RootNamespace = "istio-system"
	sn.istio.TrustDomain = "cluster.local"
	sn.readProxies = func([]replicas.Pod) []*proxyStatus { return nil }
	sn.readOther = sn.in
	sn.readDefaultImage = func() (string, string) { return "", "" }
	sn.readControllers = func() ([]kubeObject, map[string]error) { return nil, nil }
	sn.readEnvoyFilters = func() (envoyfilter.Set, error) { return envoyfilter.Set{}, nil }
	for line := range strings.Lines(strings.TrimSpace(objects)) {
		var o kubeObject
		if err := json.Unmarshal([]byte(line), &o); err != nil {
			t.Fatalf("parse error: %v; input:\n%s", err, line)
		}
		if o.Kind == "Namespace" {
			sn.Namespace = o
		} else {
			sn.addObjects([]kubeObject{o})
		}
	}
	return sn
}

// stateAfterSteps returns the state of the namespace sn after steps have been
// applied.
func stateAfterSteps(t *testing.T, sn *Snapshot, steps []KubectlStep) *Snapshot {
	t.Helper()
	now := sn.objects()
	for i := range steps {
		now.apply(&steps[i])
	}
	var text strings.Builder
	for _, key := range slices.Sorted(maps.Keys(now)) {
		b, err := json.Marshal(now[key])
		if err != nil {
			t.Fatal(err)
		}
		text.Write(append(b, '\n'))
	}
	return parseState(t, text.String())
}

// mutatingCommands returns the command lines of the steps that change the
// cluster, without the leading "kubectl".
func mutatingCommands(steps []KubectlStep) string {
	var out []string
	for i := range steps {
		if steps[i].patch != nil {
			line, _, _ := strings.Cut(steps[i].ShellCommand(kubectl.DefaultCommand), " <<")
			out = append(out, strings.TrimPrefix(line, "kubectl "))
		}
	}
	return strings.Join(out, "\n")
}

// formatWaypointsOfTestService describes the waypoints of the cart Service: its
// primary waypoint, followed by the canary percentage and canary waypoint if
// there is one.
func (sn *Snapshot) formatWaypointsOfTestService() string {
	for i := range sn.Services {
		if s := &sn.Services[i]; s.Metadata.Name == "cart" {
			text := sn.effectiveWaypoint(s).name
			if canary, _ := s.labeledCanary(); canary.name != "" {
				text += " " + s.Metadata.Annotations[canaryWeightAnnotation] + "% " + canary.name
			}
			return text
		}
	}
	return "no Service"
}

// TestCommandsWorkInAnyOrder runs apply, canary and delete in several orders.
// After each command, it verifies that traffic goes to the requested waypoints
// and that unenforced policies are reported exactly when the Service loses its
// last waypoint.
func TestCommandsWorkInAnyOrder(t *testing.T) {
	for _, start := range []string{"waypoint", ""} {
		for _, story := range []string{
			"apply 0: START | canary 10: START 10% cart-waypoint | canary 100: cart-waypoint | canary 0: START | " +
				"delete: START",
			"apply 100: cart-waypoint | canary 10: START 10% cart-waypoint | canary 50: START 50% cart-waypoint | " +
				"canary 0: START",
			"apply 10: START 10% cart-waypoint | apply 100: cart-waypoint | apply 0: START | canary 100: " +
				"cart-waypoint | delete: START",
			"apply 10: START 10% cart-waypoint | delete: START | apply 100: cart-waypoint",
			"canary 100: refused | apply 100: cart-waypoint | apply 100: cart-waypoint | delete: START | " +
				"delete: refused",
		} {
			sn := shopNamespaceState(t, start)
			for _, one := range strings.Split(story, " | ") {
				command, want, _ := strings.Cut(one, ": ")
				verb, share, _ := strings.Cut(command, " ")
				o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", Image: "a/b"}
				_, _ = fmt.Sscan(share, &o.TrafficPercent) // delete has no percentage
				var steps []KubectlStep
				var err error
				switch verb {
				case "apply":
					steps, _, err = Apply(sn, o)
				case "canary":
					steps, _, err = PlanCanaryTrafficShift(sn, o)
				case "delete":
					steps, _, err = DeleteSteps(sn, "cart-waypoint")
				}
				if want = strings.ReplaceAll(want, "START", start); start == "" && strings.Contains(want, "%") {
					want = "refused" // no waypoint for the remaining traffic
				}
				if want == "refused" || err != nil {
					if want != "refused" || err == nil {
						t.Errorf("%s (from %q): %s: %v, want %s", story, start, command, err, want)
					}
					if strings.Contains(one, "%") {
						// The rest of the sequence assumes that this command
						// succeeded.
						break
					}
					continue
				}
				lost := sn.Effects(nil, "cart-waypoint", steps).Unsafe
				next := stateAfterSteps(t, sn, steps)
				if got := next.formatWaypointsOfTestService(); err != nil || got != want {
					t.Errorf("%s (from %q): %s leads to %q, want %q: %v\n%s", story, start, command, got, want, err,
						mutatingCommands(steps))
				}
				leaves := sn.formatWaypointsOfTestService() != "" && next.formatWaypointsOfTestService() == ""
				if (len(lost) > 0) != leaves {
					t.Errorf("%s (from %q): %s reports the unenforced policies %v, want some = %v",
						story, start, command, lost, leaves)
				}
				sn = next
			}
			labels := fmt.Sprint(sn.Services[0].Metadata)
			if strings.HasSuffix(story, "delete: START") && strings.Contains(labels, "cart-waypoint") {
				t.Errorf("metadata after %s = %s, want no mention of cart-waypoint", story, labels)
			}
		}
	}
}

// TestUnenforcedPoliciesAreReported verifies that a policy is reported as
// unenforced, before anything changes, if its waypoint would be deleted or
// would stop handling Service traffic.
func TestUnenforcedPoliciesAreReported(t *testing.T) {
	loses := func(sn *Snapshot, steps []KubectlStep) string {
		t.Helper()
		lost := sn.Effects(nil, "cart-waypoint", steps).Unsafe
		return fmt.Sprint(lost)
	}
	f := shopNamespaceState(t, "waypoint")
	steps, _, err := DeleteSteps(f, "waypoint")
	got := loses(f, steps)
	if err != nil || !strings.Contains(got, "AuthorizationPolicy shop/read for Service shop/cart") {
		t.Errorf("unenforced policies after deleting the namespace's waypoint = %s, %v, want shop/read for shop/cart",
			got, err)
	}
	if got := mutatingCommands(steps); !strings.Contains(got,
		"label namespace shop --overwrite istio.io/use-waypoint-") {
		t.Errorf("commands:\n%s\nwant the namespace's label removed", got)
	}
	steps, _, err = Apply(f, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100})
	f = stateAfterSteps(t, f, steps)
	if got := loses(f, steps); err != nil || got != "[]" {
		t.Errorf("unenforced policies = %s, %v, want none", got, err)
	}
	steps, _, err = Apply(f,
		DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "workload", TrafficPercent: 100})
	if got := loses(f, steps); err != nil || !strings.Contains(got, "shop/read") {
		t.Errorf("unenforced policies of a waypoint that stops serving Services = %s, %v, want shop/read", got, err)
	}
}

func TestApplyAsksForTrafficTypeOfDisabledWaypoint(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	sn.findGateway("waypoint").Metadata.Labels = map[string]string{waypointForLabel: "none"}
	_, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "waypoint"})
	if want := "pass --for"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("Apply() = %v, want an error that says %q", err, want)
	}
}

// TestDeleteRemovesOnlyMatchingLabels verifies which istio.io/use-waypoint
// labels "waypoint delete" removes. It must remove every label that refers to
// the deleted waypoint, even in other namespaces. It must keep a label that
// refers to a waypoint with the same name in a different namespace.
func TestDeleteRemovesOnlyMatchingLabels(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint",
		`{"kind":"Service","apiVersion":"v1","metadata":{"name":"far","namespace":"shop","labels":{"istio.io/use-waypoint":"own","istio.io/use-waypoint-namespace":"infra"}},"spec":{}}`,
		`{"kind":"Service","apiVersion":"v1","metadata":{"name":"near","namespace":"shop","labels":{"istio.io/use-waypoint":"own"}},"spec":{}}`,
		`{"kind":"ServiceEntry","apiVersion":"networking.istio.io/v1","metadata":{"name":"entry","namespace":"shop","labels":{"istio.io/use-waypoint":"own"}},"spec":{"hosts":["a.example"]}}`,
		`{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"own","namespace":"shop"},"spec":{"gatewayClassName":"istio-waypoint"}}`)
	sn.users = []string{"web"}
	sn.others = []*Snapshot{parseState(t,
		`{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"web","labels":{"istio.io/use-waypoint":"own","istio.io/use-waypoint-namespace":"shop"}}}`)}
	steps, _, err := DeleteSteps(sn, "own")
	got, want := mutatingCommands(steps),
		`annotate service near -n shop --overwrite istio.io/use-waypoint-canary-weight=0
label service near -n shop --overwrite istio.io/use-waypoint-canary=waypoint
patch service near -n shop --type merge -p '{"metadata":{"annotations":{"gowaypoint.io/waypoint-before":null,"istio.io/use-waypoint-canary-weight":"0"},"labels":{"istio.io/use-waypoint":null,"istio.io/use-waypoint-canary":"own"}}}'
label service near -n shop --overwrite istio.io/use-waypoint-canary-
annotate service near -n shop --overwrite istio.io/use-waypoint-canary-weight-
label serviceentry.networking.istio.io entry -n shop --overwrite istio.io/use-waypoint-
label namespace web --overwrite istio.io/use-waypoint- istio.io/use-waypoint-namespace-
delete gateway.gateway.networking.k8s.io own -n shop`
	if err != nil || got != want {
		t.Errorf("error = %v, commands:\n%s\nwant:\n%s", err, got, want)
	}
}

func TestApply(t *testing.T) {
	o := DedicatedWaypointOptions{
		ServiceAccount: "cart",
		Image:          "registry.example/waypoint:1",
		TrafficType:    "service",
		TrafficPercent: 100,
	}
	steps, notes, err := Apply(shopNamespaceState(t, ""), o)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for i := range steps {
		line, _, _ := strings.Cut(steps[i].ShellCommand(kubectl.DefaultCommand), " <<")
		got = append(got, line)
	}
	want := `kubectl apply -f -
kubectl wait -n shop --for=create deployment/cart-waypoint --timeout=2m0s
kubectl wait -n shop '--for=jsonpath={.spec.template.spec.containers[?(@.name=="istio-proxy")].image}=registry.example/waypoint:1' deployment/cart-waypoint --timeout=2m0s
kubectl rollout status -n shop deployment/cart-waypoint --timeout=2m0s
kubectl wait -n shop --for=condition=Programmed gateway.gateway.networking.k8s.io/cart-waypoint --timeout=2m0s
kubectl label service cart -n shop --overwrite istio.io/use-waypoint=cart-waypoint
kubectl label service all -n shop --overwrite istio.io/use-waypoint=cart-waypoint
until kubectl get service cart -n shop -o 'jsonpath={.status.conditions[?(@.type=="istio.io/WaypointBound")].message}.' | grep -qF 'attached to waypoint shop/cart-waypoint.'; do sleep 1; done
until kubectl get service all -n shop -o 'jsonpath={.status.conditions[?(@.type=="istio.io/WaypointBound")].message}.' | grep -qF 'attached to waypoint shop/cart-waypoint.'; do sleep 1; done`
	if strings.Join(got, "\n") != want {
		t.Errorf("commands:\n%s\nwant:\n%v", strings.Join(got, "\n"), want)
	}
	if !strings.Contains(steps[0].StdinManifest, "sidecar.istio.io/proxyImage: registry.example/waypoint:1") ||
		!strings.Contains(notes[0], "also selects pods of service "+
			"account web") {
		t.Errorf("Apply() manifest:\n%s\nnotes: %q\nwant the proxy image annotation and a note about service account web",
			steps[0].StdinManifest, notes)
	}
	_, _, err = Apply(shopNamespaceState(t, ""),
		DedicatedWaypointOptions{ServiceAccount: "card", TrafficType: "service"})
	if err == nil || !strings.Contains(err.Error(), "in use: cart, web") {
		t.Error(err)
	}
}

// TestGatewayGetsRevisionLabel verifies that the new Gateway is labeled with
// the istiod revision, because a revisioned istiod handles only Gateways that
// name it.
func TestGatewayGetsRevisionLabel(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	sn.gateways[0].Metadata.Labels = map[string]string{revisionLabel: "blue"}
	sn.Namespace.Metadata.Labels[revisionLabel] = "red"
	for want, o := range map[string]DedicatedWaypointOptions{
		"istio.io/rev: blue": {}, "istio.io/rev: green": {IstiodRevision: "green"},
	} {
		o.ServiceAccount = "cart"
		o.TrafficType = "service"
		steps, _, err := Apply(sn, o)
		if err != nil ||
			!slices.ContainsFunc(steps, func(s KubectlStep) bool { return strings.Contains(s.StdinManifest, want) }) {
			t.Errorf("Apply() = %+v, %v, want a manifest with %s", steps, err, want)
		}
	}
}

func TestWaypointName(t *testing.T) {
	long := strings.Repeat("a", 70)
	seen := map[string]bool{}
	for _, account := range []string{
		"cart", long, long + "b", "team.cart", "team-cart", "7up", strings.Repeat("a.", 100),
	} {
		name := WaypointName(account)
		if len(name) > 63 {
			t.Errorf("WaypointName(%q) = %q, want at most 63 characters", account, name)
		}
		if !serviceNamePattern().MatchString(name) {
			t.Errorf("WaypointName(%q) = %q, want a valid Service name", account, name)
		}
		if seen[name] {
			t.Errorf("WaypointName(%q) = %q, want a name that no other account has", account, name)
		}
		if !strings.HasSuffix(name, "-waypoint") {
			t.Errorf("WaypointName(%q) = %q, want the suffix -waypoint", account, name)
		}
		seen[name] = true
	}
	if got := WaypointName("cart"); got != "cart-waypoint" {
		t.Errorf(`WaypointName("cart") = %q, want "cart-waypoint"`, got)
	}
	for _, name := range []string{long, "7up", "a.b", "none"} {
		_, _, err := Apply(shopNamespaceState(t, ""),
			DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", WaypointName: name})
		if err == nil {
			t.Errorf("Apply() with the name %q succeeded, want an error", name)
		}
	}
}

// TestPodLabelIsSetOnOutermostOwner verifies that a pod's waypoint label is
// changed in the template of its outermost owner.
func TestPodLabelIsSetOnOutermostOwner(t *testing.T) {
	owned := func(apiVersion, kind, name string) string {
		return fmt.Sprintf(`"ownerReferences":[{"apiVersion":%q,"kind":%q,"name":%q,"controller":true}]`,
			apiVersion, kind, name)
	}
	all := map[string]string{
		"ReplicaSet.v1.apps rs": `{"kind":"ReplicaSet","apiVersion":"apps/v1","metadata":{"name":"rs",` +
			owned("argoproj.io/v1alpha1", "Rollout", "r") + `}}`,
		"Rollout.v1alpha1.argoproj.io r": `{"kind":"Rollout","apiVersion":"argoproj.io/v1alpha1","metadata":{"name":"r"},"spec":{"template":{}}}`,
		"ReplicaSet.v1.apps ref": `{"kind":"ReplicaSet","apiVersion":"apps/v1","metadata":{"name":"ref",` +
			owned("argoproj.io/v1alpha1", "Rollout", "ref") + `}}`,
		"Rollout.v1alpha1.argoproj.io ref": `{"kind":"Rollout","apiVersion":"argoproj.io/v1alpha1","metadata":{"name":"ref"},"spec":{"workloadRef":{"apiVersion":"apps/v1","kind":"Deployment","name":"d"}}}`,
		"deployment d":                     `{"kind":"Deployment","apiVersion":"apps/v1","metadata":{"name":"d"},"spec":{"template":{}}}`,
		"Job.v1.batch j": `{"kind":"Job","apiVersion":"batch/v1","metadata":{"name":"j",` +
			owned("batch/v1", "CronJob", "night") + `}}`,
		"CronJob.v1.batch night":                  `{"kind":"CronJob","apiVersion":"batch/v1","metadata":{"name":"night"},"spec":{"jobTemplate":{"spec":{"template":{}}}}}`,
		"StatefulSet.v1.apps p":                   `{"kind":"StatefulSet","apiVersion":"apps/v1","metadata":{"name":"p",` + owned("monitoring.coreos.com/v1", "Prometheus", "k8s") + `}}`,
		"Prometheus.v1.monitoring.coreos.com k8s": `{"kind":"Prometheus","apiVersion":"monitoring.coreos.com/v1","metadata":{"name":"k8s"},"spec":{}}`,
		"StatefulSet.v1.apps db":                  `{"kind":"StatefulSet","apiVersion":"apps/v1","metadata":{"name":"db",` + owned("db.example/v1", "Database", "db") + `}}`,
		"Database.v1.db.example db":               `{"kind":"Database","apiVersion":"db.example/v1","metadata":{"name":"db"},"spec":{"size":3}}`,
	}
	for owner, want := range map[string]string{
		"apps/v1 ReplicaSet rs":  `patch rollout.argoproj.io r -n '' --type merge -p '{"spec":{"template":{"metadata":{"labels":{"istio.io/use-waypoint":"cart-waypoint"}}}}}'`,
		"apps/v1 ReplicaSet ref": "patch deployment d ",
		"batch/v1 Job j":         `patch cronjob night -n '' --type merge -p '{"spec":{"jobTemplate":{"spec":{"template":{"metadata":{`,
		"apps/v1 StatefulSet p":  `{"spec":{"podMetadata":{"labels"`,
		"apps/v1 StatefulSet db": "cannot find the pod template of Database db",
		"v1 Node n1":             "is a static pod",
	} {
		o := strings.Fields(owner)
		sn := parseState(t,
			`{"kind":"Pod","metadata":{"name":"x",`+owned(o[0], o[1], o[2])+`},"spec":{"serviceAccountName":"cart"}}`)
		sn.getObject = fakeObjectGetter(all)
		steps, _, err := Apply(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "workload", TrafficPercent: 100})
		if got := mutatingCommands(steps) + fmt.Sprint(err); !strings.Contains(got, want) {
			t.Errorf("owner %s: commands = %s\nwant %s", owner, got, want)
		}
	}
}

func TestRevisionWithoutCurrentWaypoint(t *testing.T) {
	for _, c := range []struct{ namespace, gateway, only, want string }{
		{},
		{namespace: "blue", gateway: "green", only: "red"}, // the namespace's label applies by itself
		{gateway: "green", only: "red", want: "green"},
		{only: "red", want: "red"},
	} {
		sn := shopNamespaceState(t, "")
		sn.Namespace.Metadata.Labels[revisionLabel] = c.namespace
		sn.gateways[0].Metadata.Labels = map[string]string{revisionLabel: c.gateway}
		sn.istio.Revision = cmp.Or(c.only, "default")
		sn.istio.NeedsLabel = c.only != ""
		if got := sn.istiodRevision(&DedicatedWaypointOptions{}, []*kubeObject{&sn.Services[0]}); got != c.want {
			t.Errorf("%+v: got revision %q", c, got)
		}
	}
}

func TestApplyKeepsSettingsOfExistingGateway(t *testing.T) {
	sn := twoWaypoints(t, nil, withSpec(secondGateway, "listeners: [{name: own}], infrastructure: {annotations: {team: a}}"),
		withAnnotations(firstGateway, "proxy.istio.io/config: 'concurrency: 2', a: b"))
	steps, _, err := Apply(sn,
		DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficType: "service", Image: "a/new"})
	if err != nil {
		t.Fatal(err)
	}
	gateway := steps[0].patch.mergePatch
	for path, want := range map[string]string{
		"metadata annotations":            `{"gowaypoint.io/service-accounts":"cart","sidecar.istio.io/proxyImage":"a/new"}`,
		"spec infrastructure annotations": `{"proxy.istio.io/config":"concurrency: 2","team":"a"}`,
		"spec listeners":                  `[{"name":"own"}]`,
	} {
		if got := encodeJSON(lookupPath(gateway, strings.Fields(path)...)); got != want {
			t.Errorf("%s = %s, want %s", path, got, want)
		}
	}
}

func TestApplyPatchesExistingGateway(t *testing.T) {
	const manifest = `{"metadata":{"labels":{"team":"shop"},"annotations":{"gateway.istio.io/service-account":"guard"}}}`
	for _, image := range []string{"a/new", ""} {
		sn := twoWaypoints(t, nil, withLabels(secondGateway, "team: shop"),
			withAnnotations(secondGateway, "gateway.istio.io/service-account: guard, sidecar.istio.io/proxyImage: a/old"),
			withAnnotations(secondGateway, lastAppliedAnnotation+": '"+manifest+"'"))
		steps, _, err := Apply(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficType: "service", Image: image})
		testutil.NoError(t, err)
		if verb := steps[0].Args[0]; verb != "patch" {
			t.Errorf("--image=%s runs kubectl %s, want patch", image, verb)
		}
		g := sn.objectsAfter(steps).object("Gateway shop/second").Metadata
		if g.Labels["team"] != "shop" || g.Annotations["gateway.istio.io/service-account"] != "guard" {
			t.Errorf("--image=%s leaves the labels %v and annotations %v, want the user's kept", image, g.Labels, g.Annotations)
		}
		if got := g.Annotations[proxyImageAnnotation]; got != image {
			t.Errorf("--image=%s leaves the image %q", image, got)
		}
	}
}

func TestRevisionOfExistingGateway(t *testing.T) {
	for _, c := range []struct {
		name, accounts, own, current, flag string
		isUsed                             bool
		want                               string
	}{
		{name: "second account", accounts: "web", own: "green", current: "blue", want: "green"},
		{name: "second account, default revision", accounts: "web", current: "blue"},
		{name: "made by hand", own: "green", current: "blue", want: "green"},
		{name: "repair", accounts: "cart", own: "green", current: "blue", isUsed: true, want: "green"},
		{name: "--revision", accounts: "web", own: "green", flag: "red", want: "red"},
		{name: "second attempt", accounts: "cart", own: "green", current: "blue", want: "blue"},
	} {
		edits := []edit{
			withLabels(firstGateway, revisionLabel+": "+c.current),
			withLabels(secondGateway, revisionLabel+": "+c.own),
			withAnnotations(secondGateway, accountsAnnotation+": "+c.accounts),
		}
		if c.isUsed {
			edits = append(edits, halfCanary)
		}
		sn := twoWaypoints(t, nil, edits...)
		steps, _, err := Apply(sn, DedicatedWaypointOptions{
			ServiceAccount: "cart",
			WaypointName:   "second",
			TrafficType:    "service",
			TrafficPercent: 100,
			IstiodRevision: c.flag,
		})
		testutil.NoError(t, err)
		if got := sn.objectsAfter(steps).object("Gateway shop/second").Metadata.Labels[revisionLabel]; got != c.want {
			t.Errorf("%s: got revision %q, want %q", c.name, got, c.want)
		}
	}
}

func TestRollbackOfServiceWithoutPods(t *testing.T) {
	sn := twoWaypoints(t, nil, halfCanary, withLabels(cartPod, "app: other"),
		withAnnotations(secondGateway, accountsAnnotation+": cart"))
	steps, _, err := PlanCanaryTrafficShift(sn, DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second"})
	if got := stateAfterSteps(t, sn, steps).formatWaypointsOfTestService(); err != nil || got != "waypoint" {
		t.Errorf("canary 0%% leads to %q and error %v, want waypoint", got, err)
	}
}
