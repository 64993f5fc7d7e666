package rollout

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// This file models a repository, and the tools that deploy it to a cluster in memory.
// The lab's testCommits runs the same steps with Helm and a real API server.

// A deployTool installs manifests.
type deployTool struct {
	name    string
	manager string // in managedFields
	marker  string // the annotation or label by which it tracks an object, in YAML
	keep    string // the annotation that stops it from pruning, as KEY=VALUE

	isServerSide bool
	keepsRecord  bool // it writes the record of client-side apply
	// takesOver is true for Flux, which takes over the fields of kubectl. It owns no
	// other field that has the right value already.
	takesOver bool
}

var (
	helm3 = deployTool{
		name:    "Helm 3",
		manager: "helm",
		marker:  "annotations: {meta.helm.sh/release-name: shop}",
		keep:    "helm.sh/resource-policy=keep",
	}
	argoCD = deployTool{
		name:        "Argo CD",
		manager:     "argocd-controller",
		marker:      "annotations: {argocd.argoproj.io/tracking-id: shop}",
		keep:        "argocd.argoproj.io/sync-options=Prune=false",
		keepsRecord: true,
	}
	flux = deployTool{
		name:         "Flux",
		manager:      "kustomize-controller",
		marker:       "labels: {kustomize.toolkit.fluxcd.io/name: shop}",
		keep:         "kustomize.toolkit.fluxcd.io/prune=disabled",
		isServerSide: true,
		takesOver:    true,
	}
	plainKubectl = deployTool{name: "kubectl", manager: "kubectl-client-side-apply", keepsRecord: true}
	// byHand stands for commands such as "kubectl create", whose objects have no manifest.
	byHand = deployTool{name: "by hand", manager: "kubectl-create"}

	kubectlServerSide = deployTool{name: "kubectl with server-side apply", manager: "kubectl", isServerSide: true}
	otherServerSide   = deployTool{name: "another server-side manager", manager: "deployer", isServerSide: true}

	helm4          = helm3.serverSide("Helm 4")
	argoServerSide = argoCD.serverSide("Argo CD with server-side apply")

	allTools = []deployTool{
		helm3, helm4, argoCD, argoServerSide, flux, plainKubectl, kubectlServerSide, otherServerSide,
	}
)

func (d deployTool) serverSide(name string) deployTool {
	d.name = name
	d.isServerSide = true
	d.keepsRecord = false
	return d
}

// A field is a value in an object. Its path is joined by "|", which no key contains.
type field struct{ object, path string }

// fieldsOf returns the values in the object with the given key, as JSON.
func fieldsOf(s objectSet, key string) map[field]string {
	fields := map[field]string{}
	var visit func(v any, path []string)
	visit = func(v any, path []string) {
		o, isObject := v.(jsonObject)
		if !isObject {
			fields[field{key, strings.Join(path, "|")}] = encodeJSON(v)
		}
		for name, inner := range o {
			visit(inner, append(slices.Clip(path), name))
		}
	}
	visit(s[key], nil)
	return fields
}

// withField returns a copy of o with a value, in JSON, at path. null removes it.
func withField(o jsonObject, path, value string) jsonObject {
	var decoded any
	if err := json.Unmarshal([]byte(value), &decoded); err != nil {
		panic(err)
	}
	names := strings.Split(path, "|")
	last := len(names) - 1
	return mergePatch(o, nestJSONUnderPath(names[:last], jsonObject{names[last]: decoded}))
}

// A repository holds manifests and the cluster to which they are deployed. Objects
// are never edited in place, so a clone can share them.
type repository struct {
	t                         *testing.T
	manifests, deployed, live objectSet
	tools                     map[string]deployTool // by object
	toolOwns, kubectlOwns     map[field]bool
}

func newRepository(t *testing.T) *repository {
	return &repository{
		t:           t,
		manifests:   objectSet{},
		deployed:    objectSet{},
		live:        objectSet{},
		tools:       map[string]deployTool{},
		toolOwns:    map[field]bool{},
		kubectlOwns: map[field]bool{},
	}
}

func (r *repository) clone() *repository {
	return &repository{
		t:           r.t,
		manifests:   maps.Clone(r.manifests),
		deployed:    maps.Clone(r.deployed),
		live:        maps.Clone(r.live),
		tools:       maps.Clone(r.tools),
		toolOwns:    maps.Clone(r.toolOwns),
		kubectlOwns: maps.Clone(r.kubectlOwns),
	}
}

// inEmptyCluster returns the manifests of r, deployed to another cluster.
func (r *repository) inEmptyCluster() *repository {
	other := newRepository(r.t)
	other.manifests = maps.Clone(r.manifests)
	other.tools = maps.Clone(r.tools)
	return other.sync()
}

// write edits a manifest with a command of [scenario.run]. tool deploys a new one.
func (r *repository) write(tool deployTool, format string, args ...any) {
	words := strings.Fields(fmt.Sprintf(format, args...))
	(&scenario{t: r.t, objects: r.manifests}).run(words)
	key := words[1] + " " + words[2]
	r.tools[key] = cmp.Or(r.tools[key], tool)
}

// commit merges printed changes into the manifests. tool deploys the new objects.
func (r *repository) commit(tool deployTool, changes ...ManifestChange) {
	for _, change := range changes {
		key := strings.Replace(change.Object, "Namespace ", "Namespace /", 1)
		if change.Patch == "" {
			delete(r.manifests, key)
			continue
		}
		r.manifests[key] = mergePatch(r.manifests[key], r.parse(change.Patch))
		r.tools[key] = cmp.Or(r.tools[key], tool)
	}
}

func (r *repository) parse(text string) (o jsonObject) {
	testutil.NoError(r.t, yaml.Unmarshal([]byte(text), &o))
	return o
}

// sync deploys the manifests, prunes the objects that have none, and returns r.
func (r *repository) sync() *repository {
	for key := range r.deployed {
		annotation, value, _ := strings.Cut(r.tools[key].keep, "=")
		prunes := annotation != ""
		if r.manifests[key] == nil && prunes && stringAt(r.live[key], "metadata", "annotations", annotation) != value {
			delete(r.live, key)
			delete(r.deployed, key)
		}
	}
	for key := range r.manifests {
		r.deploy(key)
	}
	r.settle()
	return r
}

// deploy applies one manifest.
func (r *repository) deploy(key string) {
	tool := r.tools[key]
	previous := fieldsOf(r.deployed, key)
	r.deployed[key] = mergePatch(r.manifests[key], jsonObject{"metadata": r.parse(tool.marker)})
	wanted, present := fieldsOf(r.deployed, key), fieldsOf(r.live, key)
	if tool == helm3 && r.live[key]["kind"] == "Gateway" {
		// For a custom resource, Helm 3 sends only what differs from the last release.
		// That is nothing when it adopts one.
		if len(previous) == 0 {
			return
		}
		maps.Copy(present, previous)
	}
	for f := range present {
		if tool.takesOver && r.kubectlOwns[f] {
			delete(r.kubectlOwns, f)
			r.toolOwns[f] = true
		}
		isRemoved := previous[f] != ""
		if tool.isServerSide {
			isRemoved = r.toolOwns[f] && !r.kubectlOwns[f]
		}
		if wanted[f] == "" && isRemoved {
			r.live[key] = withField(r.live[key], f.path, "null")
			delete(r.toolOwns, f)
			delete(r.kubectlOwns, f)
		}
	}
	if tool.isServerSide {
		maps.DeleteFunc(r.toolOwns, func(f field, _ bool) bool { return f.object == key && wanted[f] == "" })
	}
	for f, value := range wanted {
		if present[f] != value {
			r.live[key] = withField(r.live[key], f.path, value)
			delete(r.kubectlOwns, f)
			r.toolOwns[f] = true
		} else if tool.isServerSide && !tool.takesOver {
			r.toolOwns[f] = true
		}
	}
	if tool.keepsRecord {
		record := encodeJSON(encodeJSON(r.deployed[key]))
		f := field{key, "metadata|annotations|" + lastAppliedAnnotation}
		r.live[key] = withField(r.live[key], f.path, record)
		r.toolOwns[f] = true
	}
}

// settle does the work of the controllers, and writes managedFields.
func (r *repository) settle() {
	maps.DeleteFunc(r.live, func(_ string, o jsonObject) bool {
		gateway := stringAt(o, "metadata", "labels", gatewayNameLabel)
		return o["kind"] == "Pod" || (gateway != "" && r.live["Gateway shop/"+gateway] == nil)
	})
	cluster := &scenario{t: r.t, objects: r.live}
	run := func(format string, args ...any) { cluster.run(strings.Fields(fmt.Sprintf(format, args...))) }
	for _, key := range slices.Sorted(maps.Keys(r.live)) {
		o := r.live[key]
		name := stringAt(o, "metadata", "name")
		switch {
		case o["kind"] == "Gateway":
			run("patch %s {PROGRAMMED}", key)
			run("patch Pod shop/%s-0 {spec: {serviceAccountName: %[1]s, containers: [{name: istio-proxy}]}, RUNNING}", name)
			run("label Pod shop/%s-0 %s=%[1]s istio.io/dataplane-mode=none", name, gatewayNameLabel)
			run("label Service shop/%s %s=%[1]s gateway.istio.io/managed=istio.io-mesh-controller",
				name, gatewayNameLabel)
		case o["kind"] == "Deployment" && lookupPath(o, "spec", "replicas") != 0.0:
			run("patch Pod shop/%s-0 %s", name, encodeJSON(objectAt(o, "spec", "template")))
			run("patch Pod shop/%s-0 {metadata: {ownerReferences: [{kind: Deployment, apiVersion: apps/v1, name: %[1]s}]}, RUNNING}", name)
			run("annotate Pod shop/%s-0 %s=enabled", name, redirectionAnnotation)
		}
		if r.deployed[key] != nil {
			r.live[key] = withField(r.live[key], "metadata|managedFields", encodeJSON(r.managedFields(key)))
		}
	}
}

func (r *repository) managedFields(key string) []jsonObject {
	entry := func(manager string, owns map[field]bool) jsonObject {
		fields := jsonObject{}
		for f := range owns {
			if f.object == key {
				fields = withField(fields, "f:"+strings.ReplaceAll(f.path, "|", "|f:"), "{}")
			}
		}
		return jsonObject{"manager": manager, "operation": "Update", "fieldsV1": fields}
	}
	tool := entry(r.tools[key].manager, r.toolOwns)
	if r.tools[key].isServerSide {
		tool["operation"] = "Apply"
	}
	return []jsonObject{tool, entry("kubectl-label", r.kubectlOwns)}
}

// A commandPlan is what a command prints without --yes.
type commandPlan struct {
	Effects
	steps    []KubectlStep
	notes    []string
	toCommit []ManifestChange
	err      error
}

// plan plans "apply|canary GATEWAY ACCOUNT PERCENT [FOR [IMAGE]]", "switch GATEWAY
// IMAGE" or "delete|revert GATEWAY". For apply, "-" leaves out a flag.
func (r *repository) plan(command string) commandPlan {
	sn := (&scenario{t: r.t, objects: r.live, release: r.deployed, version: "1.31.0"}).snapshot("shop")
	p := planIn(sn, command)
	if p.err != nil {
		return p
	}
	p.Effects = sn.Effects(sn.kubectl, strings.Fields(command)[1], p.steps)
	p.toCommit = slices.DeleteFunc(ManifestChanges(p.steps), func(c ManifestChange) bool { return c.ManagedBy == "" })
	p.toCommit = append(p.toCommit, sn.GatewaysToCommit(p.steps, p.toCommit)...)
	return p
}

// planIn returns only the steps and the notes of a command of [repository.plan].
func planIn(sn *Snapshot, command string) (p commandPlan) {
	args := append(strings.Fields(command), "", "", "", "")
	o := DedicatedWaypointOptions{
		WaypointName:   args[1],
		ServiceAccount: args[2],
		TrafficType:    strings.Trim(args[4], "-"),
		Image:          strings.Trim(cmp.Or(args[5], "a/ours"), "-"),
		KeepImage:      args[5] == "-",
		KeepPercent:    args[3] == "-",
	}
	o.TrafficPercent, _ = strconv.Atoi(strings.Replace(args[3], "-", "100", 1)) // delete has none
	switch args[0] {
	case "apply":
		p.steps, p.notes, p.err = Apply(sn, o)
	case "canary":
		p.steps, p.notes, p.err = PlanCanaryTrafficShift(sn, o)
	case "switch":
		p.steps = sn.PlanSwitch(args[1], args[2], sn.requestsEnvoy(sn.findGateway(args[1]))).Steps
	case "revert":
		p.steps = sn.PlanRevert(args[1], sn.requestsEnvoy(sn.findGateway(args[1]))).Steps
	default:
		p.steps, p.notes, p.err = DeleteSteps(sn, o.WaypointName)
	}
	return p
}

// execute runs the steps of p in the cluster.
func (r *repository) execute(p commandPlan) {
	for _, step := range p.steps {
		if step.patch == nil {
			r.claim(step.Args)
			continue
		}
		key := objectKey(step.patch.kind, step.patch.namespace, step.patch.name)
		before := fieldsOf(r.live, key)
		r.live.apply(&step)
		if r.live[key] == nil {
			delete(r.deployed, key)
			continue
		}
		r.live[key] = r.parse(encodeJSON(r.live[key]))
		after := fieldsOf(r.live, key)
		keepsOwners := strings.HasPrefix(step.ShellCommand([]string{"kubectl"}), "owners=")
		for _, f := range slices.Concat(slices.Collect(maps.Keys(before)), slices.Collect(maps.Keys(after))) {
			if before[f] == after[f] {
				continue
			}
			delete(r.kubectlOwns, f)
			if !keepsOwners {
				delete(r.toolOwns, f)
			}
			if !keepsOwners && after[f] != "" {
				r.kubectlOwns[f] = true
			}
		}
		if step.StdinManifest != "" { // the next steps wait for istiod
			r.settle()
		}
	}
	r.settle()
}

// claim gives a tool the fields that a patch of managedFields lists for it. It ignores
// other kubectl arguments.
func (r *repository) claim(args []string) {
	var operations []jsonObject
	if args[0] != "patch" || json.Unmarshal([]byte(args[len(args)-1]), &operations) != nil {
		return
	}
	key := objectKey(strings.ToUpper(args[1][:1])+args[1][1:], "shop", args[2])
	var visit func(fields jsonObject, path []string)
	visit = func(fields jsonObject, path []string) {
		if len(fields) == 0 {
			r.toolOwns[field{key, strings.Join(path, "|")}] = true
		}
		for name := range fields {
			visit(objectAt(fields, name), append(slices.Clip(path), strings.TrimPrefix(name, "f:")))
		}
	}
	visit(objectAt(operations[0], "value", "fieldsV1"), nil)
	delete(r.kubectlOwns, field{key, "metadata|annotations|gowaypoint.io/waypoints-in-manifest"})
}

// mustRun runs a command that must not be stopped.
func (r *repository) mustRun(command string) commandPlan {
	r.t.Helper()
	p := r.plan(command)
	if p.err != nil || len(p.Unsafe) > 0 {
		r.t.Fatalf("%s: got error %v and the unsafe changes %q, want none", command, p.err, p.Unsafe)
	}
	r.execute(p)
	return p
}

// writeApp adds a Deployment with its own service account, and a Service for it.
func (r *repository) writeApp(tool deployTool, name string) {
	r.write(tool, `patch Deployment shop/%s {spec: {template: {metadata: {labels: {app: %[1]s}},
		spec: {serviceAccountName: %[1]s, containers: [{name: app, ports: [{containerPort: 80}]}]}}}}`, name)
	r.write(tool, "patch Service shop/%s {spec: {selector: {app: %[1]s}, ports: [{name: http, port: 80}]}}", name)
}

func (r *repository) writeGateway(tool deployTool, name string) {
	r.write(tool, "patch Gateway shop/%s {spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}}", name)
}

// writeChart adds a Gateway whose Deployment istiod does not manage.
func (r *repository) writeChart(name string) {
	r.writeGateway(helm4, name)
	r.write(helm4, "patch Gateway shop/%s {spec: {addresses: [{type: Hostname, value: %[1]s.shop.svc.cluster.local}]}}", name)
}

// newShop deploys cart, web and a waypoint that the given objects name: "namespace",
// "services" or "nothing". apps deploys the workloads, and mesh the rest.
func newShop(t *testing.T, apps, mesh deployTool, labeled string) *repository {
	r := newRepository(t)
	r.write(mesh, "label Namespace /shop istio.io/dataplane-mode=ambient")
	r.writeApp(apps, "cart")
	r.writeApp(apps, "web")
	switch labeled {
	case "namespace":
		r.writeGateway(mesh, "waypoint")
		r.write(mesh, "label Namespace /shop istio.io/use-waypoint=waypoint")
	case "services":
		r.writeGateway(mesh, "waypoint")
		r.write(apps, "label Service shop/cart istio.io/use-waypoint=waypoint")
		r.write(apps, "label Service shop/web istio.io/use-waypoint=waypoint")
	}
	return r.sync()
}
