package rollout

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A Mesh holds what the user may read of a cluster's mesh, for "waypoint authz".
type Mesh struct {
	// Objects is for [manifest.Options.Cluster].
	Objects  [][]byte
	Coverage manifest.Coverage
	// Version is istiod's version, or "" if it is unknown.
	Version string
	// Namespaces lists the namespaces that were tried one by one, because the user
	// may not read all of them. It is nil if that was not necessary.
	Namespaces []string
	// Warnings lists the objects that could not be read.
	Warnings []string
	// LacksCronJobs lists the namespaces whose CronJobs the user may not list.
	LacksCronJobs []string

	forApply bool
}

// getArgs returns args with the flags that each "kubectl get" needs.
func (m *Mesh) getArgs(args ...string) []string {
	if m.forApply { // They double the size of the output.
		return append(args, "--show-managed-fields")
	}
	return args
}

const namespaceKind = "namespaces"

// These are further kinds for [ReadMesh]. They decide nothing, but they explain
// observed traffic, and policies that select no pod.
const (
	JobKind     = "jobs.batch"
	CronJobKind = "cronjobs.batch"
)

// modelKinds maps the resources that can affect a decision to their kinds.
var modelKinds = map[string]string{
	namespaceKind:     "Namespace",
	podKind:           "Pod",
	serviceKind:       "Service",
	gatewayKind:       "Gateway",
	policyKind:        "AuthorizationPolicy",
	serviceEntryKind:  "ServiceEntry",
	workloadEntryKind: "WorkloadEntry",
	"requestauthentications.security.istio.io": "RequestAuthentication",
	"peerauthentications.security.istio.io":    "PeerAuthentication",
	"envoyfilters.networking.istio.io":         "EnvoyFilter",
	"wasmplugins.extensions.istio.io":          "WasmPlugin",
	"trafficextensions.extensions.istio.io":    "TrafficExtension",
	"virtualservices.networking.istio.io":      "VirtualService",
	"destinationrules.networking.istio.io":     "DestinationRule",
	"sidecars.networking.istio.io":             "Sidecar",
	"gateways.networking.istio.io":             "Gateway",
	"httproutes.gateway.networking.k8s.io":     "HTTPRoute",
	"grpcroutes.gateway.networking.k8s.io":     "GRPCRoute",
	"tcproutes.gateway.networking.k8s.io":      "TCPRoute",
	"tlsroutes.gateway.networking.k8s.io":      "TLSRoute",

	"backendtlspolicies.gateway.networking.k8s.io": "BackendTLSPolicy",
	"referencegrants.gateway.networking.k8s.io":    "ReferenceGrant",
}

// optionalKinds are not missed if the user may not read them. The pods show what
// their controllers run and what ProxyConfigs set, and NetworkPolicies matter only to lint.
var optionalKinds = []string{
	"deployments.apps", "statefulsets.apps", "daemonsets.apps", "networkpolicies.networking.k8s.io",
	"proxyconfigs.networking.istio.io",
}

// namespaceReferencePattern matches a reference to a namespace in a JSON object: a
// waypoint label, a field of a route, or a host name.
var namespaceReferencePattern = lazyregexp.New(`[-"]namespace": ?"([a-z0-9-]+)"|\.([a-z0-9-]+)\.svc\b`)

// ReadMesh reads the objects of all namespaces that can affect a decision. For
// the kinds that the user may not list in all namespaces, it reads the given
// namespaces, the root namespace and those that their objects refer to. It
// returns an error for any failure other than a missing permission. Set forApply if
// files will be applied over the objects; see [withAppliedFields]. It also reads
// moreKinds, and does not warn if the user may not list those.
func ReadMesh(
	ctx context.Context, k kubectl.Command, namespaces []string, forApply bool, moreKinds ...string,
) (*Mesh, error) {
	var istio *installation.Istio
	var discovery sync.WaitGroup
	discovery.Go(func() { istio = installation.Discover(ctx, k, installation.Options{Namespace: namespaces[0]}) })
	m := &Mesh{Coverage: manifest.Coverage{Complete: []manifest.Extent{{}}}, forApply: forApply}
	kinds := slices.Concat(slices.Sorted(maps.Keys(modelKinds)), optionalKinds, moreKinds)
	objects, unread := readKinds(ctx, k, kinds, m.getArgs("-A")...)
	discovery.Wait()
	m.Version = istio.Version
	restricted := slices.Sorted(maps.Keys(unread))
	for _, kind := range restricted {
		if !kubectl.IsForbidden(unread[kind]) {
			return nil, unread[kind]
		}
	}
	if restricted != nil {
		more, err := m.readRestricted(ctx, k, restricted, append(slices.Clip(namespaces), istio.RootNamespace), objects)
		if err != nil {
			return nil, err
		}
		objects = append(objects, more...)
	}
	if istio.MeshErr != nil {
		m.Coverage.Unreadable = append(m.Coverage.Unreadable,
			manifest.Extent{Kind: "ConfigMap", Namespace: istio.RootNamespace})
		m.Warnings = append(m.Warnings, oneLine(istio.MeshErr))
	}
	if istio.VersionErr != nil {
		m.Warnings = append(m.Warnings, oneLine(istio.VersionErr)+"; set it with --istio")
	}
	m.addObjects(objects, istio)
	m.Objects = append(m.Objects, readPodPatches(ctx, k, objects, istio.Namespace, forApply)...)
	return m, ctx.Err()
}

// readRestricted reads kinds in the given namespaces, and in those to which their
// objects refer. known holds the objects of the other kinds.
func (m *Mesh) readRestricted(
	ctx context.Context, k kubectl.Command, kinds, namespaces []string, known []kubeObject,
) (objects []kubeObject, _ error) {
	denied := map[string]bool{}
	for i := 0; i < len(namespaces); i++ {
		name := namespaces[i]
		if slices.Contains(m.Namespaces, name) {
			continue
		}
		m.Namespaces = append(m.Namespaces, name)
		found, unread := m.readKindsIn(ctx, k, kinds, name)
		for _, kind := range slices.Sorted(maps.Keys(unread)) {
			if !kubectl.IsForbidden(unread[kind]) {
				return nil, unread[kind]
			}
			if kind == CronJobKind {
				m.LacksCronJobs = append(m.LacksCronJobs, name)
			}
			if modelKinds[kind] != "" {
				denied[name] = true
				m.Coverage.Unreadable = append(m.Coverage.Unreadable,
					manifest.Extent{Kind: modelKinds[kind], Namespace: name})
			}
		}
		objects = append(objects, found...)
		for _, o := range slices.Concat(found, known) {
			if o.namespace() == name && o.Kind != "Pod" && !strings.HasPrefix(o.APIVersion, "apps/") {
				for _, ref := range namespaceReferencePattern().FindAllSubmatch(o.raw, -1) {
					namespaces = append(namespaces, string(ref[1])+string(ref[2]))
				}
			}
		}
	}
	if !slices.ContainsFunc(kinds, func(kind string) bool { return modelKinds[kind] != "" }) {
		return objects, nil
	}
	m.Coverage.Complete = nil
	for _, name := range m.Namespaces {
		m.Coverage.Complete = append(m.Coverage.Complete, manifest.Extent{Namespace: name})
	}
	warning := "missing permission to read all namespaces, so only " + strings.Join(m.Namespaces, ", ") + " were tried"
	if len(denied) > 0 {
		warning += "; some or all of " + strings.Join(slices.Sorted(maps.Keys(denied)), ", ") + " could not be read"
	}
	m.Warnings = append(m.Warnings, warning)
	return objects, nil
}

// readKindsIn is like [readKinds] for one namespace. If kinds include Namespaces,
// it reads that one.
func (m *Mesh) readKindsIn(
	ctx context.Context, k kubectl.Command, kinds []string, namespace string,
) ([]kubeObject, map[string]error) {
	namespaced := slices.DeleteFunc(slices.Clone(kinds), func(kind string) bool { return kind == namespaceKind })
	found, unread := readKinds(ctx, k, namespaced, m.getArgs("-n", namespace)...)
	if slices.Contains(kinds, namespaceKind) {
		var o kubeObject
		if err := k.Get(ctx, &o, m.getArgs("namespace", namespace)...); err == nil {
			found = append(found, o)
		} else if !strings.Contains(err.Error(), "(NotFound)") {
			unread[namespaceKind] = err
		}
	}
	return found, unread
}

// addObjects fills in m.Objects.
func (m *Mesh) addObjects(objects []kubeObject, istio *installation.Istio) {
	policies := objectSet{}
	for i := range objects {
		o := &objects[i]
		switch {
		case o.isFinished() || (o.Kind == "Pod" && o.Metadata.DeletionTimestamp != ""):
			// The object no longer receives traffic.
		case o.Kind == "Service" && o.isGatewayService():
			// Istio does not bind a waypoint's own Service to a waypoint.
			patch := jsonObject{"metadata": jsonObject{"labels": jsonObject{useWaypointLabel: "none"}}}
			m.Objects = append(m.Objects, []byte(encodeJSON(mergePatch(o.decode(), patch))))
		case m.forApply && o.Kind != "Pod":
			m.Objects = append(m.Objects, []byte(encodeJSON(withAppliedFields(o.decode()))))
		default:
			m.Objects = append(m.Objects, o.raw)
		}
		if o.Kind == "AuthorizationPolicy" {
			policies[o.key()] = o.decode()
		}
	}
	sn := &Snapshot{istio: *istio}
	sn.Namespace.Metadata.Name = istio.Namespace
	m.Objects = append(m.Objects, []byte(encodeJSON(sn.meshConfigMap(policies, "discoverySelectors"))))
}
