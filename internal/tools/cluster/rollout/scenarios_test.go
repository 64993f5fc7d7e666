package rollout

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
)

// TestScenarios runs the files in testdata/scenarios. A scenario starts with
// the cluster in testdata/cluster.txt. Its lines that start with "$ " are the
// commands of [scenario.run], and the others are their output.
func TestScenarios(t *testing.T) {
	t.Parallel()
	cluster := string(testutil.Must(os.ReadFile("testdata/cluster.txt")))
	golden.RunScripts(t, "testdata/scenarios/*.txt", func(t *testing.T, script string) string {
		s := &scenario{t: t, objects: objectSet{}, version: "1.31.0", forbidden: map[string][]string{}}
		s.runAll(cluster)
		return s.runAll(script)
	})
}

// A scenario is a cluster in memory.
type scenario struct {
	t         *testing.T
	objects   objectSet
	version   string              // of istiod
	forbidden map[string][]string // kinds by namespace
	status    string              // the output of the last status command

	defaultImage string
	release      objectSet // the deployed manifests, unless Helm's Secrets are forbidden
}

func (s *scenario) runAll(text string) string {
	var b strings.Builder
	for line := range strings.SplitSeq(text, "\n") {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			b.WriteString(line + "\n" + s.run(strings.Fields(command)))
		}
	}
	return b.String()
}

// run executes one of these commands, and returns its output:
//
//	patch KIND NAMESPACE/NAME YAML           creates the object if necessary
//	label|annotate KIND NAMESPACE/NAME KEY=VALUE|KEY- ...
//	remove KIND NAMESPACE/NAME
//	forbid NAMESPACE KIND...                 "users" is the search of all namespaces
//	default-image IMAGE
//	istio VERSION|unknown
//	status NAMESPACE [GATEWAY]               after the first, prints what has changed
//	apply|canary GATEWAY PERCENT [FOR [IMAGE|keep]]
//	delete|revert GATEWAY
//
// The last two lines act on namespace shop and service account cart. The prefix
// "quietly" hides their steps.
func (s *scenario) run(args []string) string {
	switch args[0] {
	case "patch", "label", "annotate", "remove":
		s.edit(args[0], args[1], args[2], args[3:])
	case "forbid":
		s.forbidden[args[1]] = args[2:]
	case "default-image":
		s.defaultImage = args[1]
	case "istio":
		s.version = args[1]
	case "status":
		before := s.status
		s.status = s.check(args[1], strings.Join(args[2:], ""))
		if before != "" {
			return golden.ChangedLines(before, s.status)
		}
		return s.status
	case "revert":
		return formatEffects(&s.snapshot("shop").PlanRevert(args[1], false).Effects)
	case "quietly":
		_, outcome := s.plan(args[1:])
		return outcome
	default:
		steps, outcome := s.plan(args)
		return steps + outcome
	}
	return ""
}

var apiVersions = map[string]string{
	"AuthorizationPolicy":   "security.istio.io/v1",
	"RequestAuthentication": "security.istio.io/v1",
	"Gateway":               gatewayAPI,
	"HTTPRoute":             gatewayAPI,
	"ServiceEntry":          networking,
	"WorkloadEntry":         networking,
	"VirtualService":        networking,
	"DestinationRule":       networking,
	"EnvoyFilter":           "networking.istio.io/v1alpha3",
	"WasmPlugin":            "extensions.istio.io/v1alpha1",
	"Telemetry":             "telemetry.istio.io/v1",
	"Deployment":            "apps/v1",
	"StatefulSet":           "apps/v1",
	"Job":                   "batch/v1",
}

// abbreviations expands the terms that the scenarios use most.
var abbreviations = strings.NewReplacer(
	"GATEWAY:", "group: gateway.networking.k8s.io, kind: Gateway, name:",
	"SERVICE", `group: "", kind: Service, name`,
	"ONLY_GET", "rules: [{to: [{operation: {methods: [GET]}}]}]",
	"BOUND", "type: istio.io/WaypointBound, status",
	"RUNNING", `status: {phase: Running, conditions: [{type: Ready, status: "True"}]}`,
	"PROGRAMMED", `status: {conditions: [{type: Programmed, status: "True"}]}`,
	"SHARED", "listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: All}}}]",
)

func (s *scenario) edit(verb, kind, object string, args []string) {
	namespace, name, _ := strings.Cut(object, "/")
	key := objectKey(kind, namespace, name)
	var patch jsonObject
	switch verb {
	case "remove":
		delete(s.objects, key)
		return
	case "patch":
		testutil.NoError(s.t, yaml.Unmarshal([]byte(abbreviations.Replace(strings.Join(args, " "))), &patch))
	default:
		values := jsonObject{}
		for _, arg := range args {
			if label, value, ok := strings.Cut(arg, "="); ok {
				values[label] = value
			} else {
				values[strings.TrimSuffix(arg, "-")] = nil
			}
		}
		patch = jsonObject{"metadata": jsonObject{map[string]string{"label": "labels", "annotate": "annotations"}[verb]: values}}
	}
	s.objects[key] = mergePatch(mergePatch(s.objects[key], patch), jsonObject{
		"apiVersion": cmp.Or(apiVersions[kind], "v1"),
		"kind":       kind,
		"metadata":   jsonObject{"name": name, "namespace": namespace},
	})
}

var errNoPermission = &kubectl.ForbiddenError{Verb: "list", Resource: "them", Detail: "forbidden"}

// namespace returns what the user may read of one namespace.
func (s *scenario) namespace(name string) *Snapshot {
	sn := &Snapshot{kubectl: kubectl.DefaultCommand, unread: map[string]error{}}
	hidden := map[string]bool{}
	for _, kind := range s.forbidden[name] {
		switch kind {
		case "users":
			sn.usersErr = errNoPermission
		case "routes":
			sn.routesErr = errNoPermission
		default:
			sn.unread[kind] = errNoPermission
			hidden[modelKinds[kind]] = true
		}
	}
	if o := s.objects.object(objectKey("Namespace", "", name)); o != nil && sn.unread[ownNamespaceKind] == nil {
		sn.Namespace = *o
	}
	sn.Namespace.Kind = "Namespace"
	sn.Namespace.Metadata.Name = name
	for _, key := range slices.Sorted(maps.Keys(s.objects)) {
		kind, object, _ := strings.Cut(key, " ")
		if strings.HasPrefix(object, name+"/") && !hidden[kind] && kind != "Deployment" && kind != "StatefulSet" && kind != "Job" {
			sn.addObjects([]kubeObject{*s.objects.object(key)})
		}
	}
	sn.readDefaultImage = func() (string, string) { return s.defaultImage, "ConfigMap istio-system/gowaypoint" }
	sn.readControllers = func() (all []kubeObject, _ map[string]error) {
		for _, key := range slices.Sorted(maps.Keys(s.objects)) {
			if strings.HasPrefix(key, "Deployment "+name+"/") {
				all = append(all, *s.objects.object(key))
			}
		}
		return all, nil
	}
	sn.readProxies = func([]replicas.Pod) []*proxyStatus { return nil }
	sn.getObject = func(resource, object string) (*kubeObject, error) {
		kind, _, _ := strings.Cut(resource, ".")
		if o := s.objects.object(objectKey(kind, name, object)); o != nil {
			return o, nil
		}
		return nil, errors.New("not found")
	}
	return sn
}

// snapshot is like [ReadNamespace], but takes all namespaces to be related.
func (s *scenario) snapshot(name string) *Snapshot {
	sn := s.namespace(name)
	sn.istio.RootNamespace = "istio-system"
	sn.istio.TrustDomain = "cluster.local"
	if s.version == "unknown" {
		sn.istio.VersionErr = errors.New("cannot determine istiod's version")
	} else {
		sn.istio.Version = s.version
	}
	for _, key := range slices.Sorted(maps.Keys(s.objects)) {
		if other, ok := strings.CutPrefix(key, "Namespace /"); ok && other != name {
			n := s.namespace(other)
			sn.others = append(sn.others, n)
			if text, _ := json.Marshal(n.objects()); strings.Contains(string(text), `-namespace":"`+name+`"`) {
				sn.users = append(sn.users, other)
			}
		}
	}
	root := s.namespace(sn.istio.RootNamespace)
	sn.meshWide = slices.Concat(root.policies, root.extensionResources)
	sn.meshWideErr = joinUnread(root.unread)
	sn.readOther = func(name string) *Snapshot { return cmp.Or(sn.in(name), s.namespace(name)) }
	sn.readRelease = func(string) ([]jsonObject, error) {
		if s.release == nil {
			return nil, errNoPermission
		}
		return slices.Collect(maps.Values(s.release)), nil
	}
	sn.readEnvoyFilters = func() (envoyfilter.Set, error) { return envoyfilter.Set{}, sn.meshWideErr }
	return sn
}

// check runs the checks of [Status] that concern labels and policies. The replica
// has loaded every policy, unless its name starts with "new".
func (s *scenario) check(namespace, gateway string) string {
	sn := s.snapshot(namespace)
	w := sn.chooseWaypoint(gateway)
	r := &StatusReport{Namespace: w.namespace, Gateway: w.name, kubectl: sn.kubectl}
	p := &proxyStatus{pod: "w-0", ready: true, policies: &loadedPolicies{enforced: map[string]bool{}}}
	for key := range s.objects {
		kind, object, _ := strings.Cut(key, " ")
		namespace, name, _ := strings.Cut(object, "/")
		if kind == "Service" {
			p.clusters = fmt.Appendf(p.clusters, `"inbound-vip|80|http|%s.%s.svc.cluster.local"`, name, namespace)
		} else if kind == "AuthorizationPolicy" && !strings.HasPrefix(name, "new") {
			p.policies.enforced[object] = true
		}
	}
	if r.checkGateway(sn) {
		if gateway == "" {
			r.listOtherWaypoints(sn)
		}
		r.checkTrafficUsesWaypoint(sn)
		r.checkPolicies(sn, []*proxyStatus{p})
	}
	return formatReport(r)
}

// plan returns the steps of a command and what it says about them, and applies
// the steps to the cluster.
func (s *scenario) plan(args []string) (commands, outcome string) {
	args = append(args, "", "", "")
	sn := s.snapshot("shop")
	o := DedicatedWaypointOptions{
		ServiceAccount: "cart",
		WaypointName:   args[1],
		TrafficType:    cmp.Or(args[3], "service"),
		Image:          strings.TrimPrefix(args[4], "keep"),
		KeepImage:      args[4] == "keep",
	}
	o.TrafficPercent, _ = strconv.Atoi(args[2]) // delete has none
	var steps []KubectlStep
	var notes []string
	var err error
	switch args[0] {
	case "apply":
		steps, notes, err = Apply(sn, o)
	case "canary":
		steps, notes, err = PlanCanaryTrafficShift(sn, o)
	case "delete":
		steps, notes, err = DeleteSteps(sn, o.WaypointName)
	default:
		s.t.Fatalf("unknown command %q", args[0])
	}
	if err != nil {
		return "", "error: " + err.Error() + "\n"
	}
	global, steps := sn.PlanForOtherClusters(o.WaypointName, steps)
	e := sn.Effects(sn.kubectl, o.WaypointName, steps)
	global.AddTo(&e, false)
	for i := range steps {
		commands += steps[i].ShellCommand(sn.kubectl) + "\n"
		s.objects.apply(&steps[i])
	}
	m := sn.findMovedTraffic(waypointRef{"shop", o.WaypointName}, steps)
	for i := range m.undo {
		commands += "undo: " + m.undo[i].ShellCommand(sn.kubectl) + "\n"
	}
	if len(m.undo) > 0 {
		commands += fmt.Sprintf("watch: %v from %v, pods: %v\n", m.services, m.from, m.pods)
	}
	if advice := sn.OpenConnectionAdvice(o.WaypointName, steps); advice != "" {
		commands += "afterward: " + advice + "\n"
	}
	return commands, formatList("note", slices.Concat(RestartNotes(steps), notes)) + formatEffects(&e)
}
