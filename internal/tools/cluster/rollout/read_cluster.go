package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
)

// These are the resource kinds that the commands read.
const (
	ownNamespaceKind  = "namespace" // the Namespace of a snapshot, which is read by name
	podKind           = "pods"
	serviceKind       = "services"
	gatewayKind       = "gateways.gateway.networking.k8s.io"
	policyKind        = "authorizationpolicies.security.istio.io"
	serviceEntryKind  = "serviceentries.networking.istio.io"
	workloadEntryKind = "workloadentries.networking.istio.io"
)

// meshWideKinds are the kinds that apply to every namespace if they are in the
// root namespace.
var meshWideKinds = []string{
	policyKind, "requestauthentications.security.istio.io", "peerauthentications.security.istio.io",
	"envoyfilters.networking.istio.io", "wasmplugins.extensions.istio.io", "trafficextensions.extensions.istio.io",
}

// routeKinds are the kinds that steer or tune traffic, and that deny none.
var routeKinds = []string{
	"httproutes.gateway.networking.k8s.io", "grpcroutes.gateway.networking.k8s.io",
	"tcproutes.gateway.networking.k8s.io", "tlsroutes.gateway.networking.k8s.io",
	"virtualservices.networking.istio.io", "destinationrules.networking.istio.io", "proxyconfigs.networking.istio.io",
}

// namespaceKinds are all kinds that affect the traffic of a namespace.
var namespaceKinds = slices.Concat([]string{
	podKind, serviceKind, gatewayKind, serviceEntryKind, workloadEntryKind, "telemetries.telemetry.istio.io",
	"networkpolicies.networking.k8s.io",
}, routeKinds, meshWideKinds)

// maxConcurrentReads limits the namespaces or pods that are read at a time,
// because each read runs a kubectl process.
const maxConcurrentReads = 8

// ReadNamespace reads the namespace of a waypoint, the mesh-wide policies, and
// the namespaces with which it shares waypoints. It returns an error only if
// the namespace does not exist or its pods cannot be read. Anything else that
// is missing is recorded, so that each command can decide whether it matters.
func ReadNamespace(ctx context.Context, k kubectl.Command, o installation.Options) (*Snapshot, error) {
	var istio *installation.Istio
	var discovery sync.WaitGroup
	discovery.Go(func() { istio = installation.Discover(ctx, k, o) })
	sn := readNamespace(ctx, k, o.Namespace)
	discovery.Wait()
	if err := sn.unread[ownNamespaceKind]; err != nil && !kubectl.IsForbidden(err) {
		return nil, err
	}
	if err := sn.unread[podKind]; err != nil {
		return nil, err
	}
	sn.istio = *istio
	sn.readEnvoyFilters = func() (envoyfilter.Set, error) { return envoyfilter.Read(ctx, k, &sn.istio, o.Namespace) }
	sn.readDefaultImage = sync.OnceValues(func() (image, source string) {
		image, source, _ = preflight.DefaultImage(ctx, k, waypointClass, sn.istio.Namespace)
		return image, source
	})
	sn.readRelease = readOnce(func(name string) ([]jsonObject, error) { return readHelmRelease(ctx, k, name) })
	sn.readRelatedNamespaces(ctx, k)
	read := map[string]*Snapshot{}
	sn.readOther = func(name string) *Snapshot {
		if sn.in(name) == nil && read[name] == nil {
			read[name] = readNamespace(ctx, k, name)
		}
		return cmp.Or(sn.in(name), read[name])
	}
	return sn, ctx.Err()
}

func readNamespace(ctx context.Context, k kubectl.Command, name string) *Snapshot {
	sn := &Snapshot{
		kubectl: k,
		readControllers: sync.OnceValues(func() ([]kubeObject, map[string]error) {
			kinds := []string{"deployments.apps", "statefulsets.apps", "daemonsets.apps", "cronjobs.batch"}
			return readKinds(ctx, k, kinds, "--show-managed-fields", "-n", name)
		}),
	}
	proxies := map[string][]*proxyStatus{}
	sn.readProxies = func(pods []replicas.Pod) []*proxyStatus {
		key := encodeJSON(pods)
		if proxies[key] == nil {
			proxies[key] = readProxyStatuses(ctx, k, name, pods)
		}
		return slices.Clone(proxies[key])
	}
	getObject := readOnce(func(o controllerRef) (*kubeObject, error) {
		var object kubeObject
		return &object, k.Get(ctx, &object, "--show-managed-fields", o.kind, o.name, "-n", name)
	})
	sn.getObject = func(kind, name string) (*kubeObject, error) { return getObject(controllerRef{kind, name}) }
	var objects []kubeObject
	objects, sn.unread = readKinds(ctx, k, namespaceKinds, "--show-managed-fields", "-n", name)
	sn.addObjects(objects)
	for _, kind := range routeKinds {
		sn.routesErr = cmp.Or(sn.routesErr, sn.unread[kind])
		delete(sn.unread, kind)
	}
	if err := k.Get(ctx, &sn.Namespace, "--show-managed-fields", "namespace", name); err != nil {
		sn.unread[ownNamespaceKind] = err
	}
	sn.Namespace.Kind = "Namespace"
	sn.Namespace.Metadata.Name = name
	return sn
}

// readOnce returns a function that calls read at most once for each key.
func readOnce[K comparable, V any](read func(K) (V, error)) func(K) (V, error) {
	var results sync.Map
	return func(key K) (V, error) {
		result, _ := results.LoadOrStore(key, sync.OnceValues(func() (V, error) { return read(key) }))
		return result.(func() (V, error))()
	}
}

// readRelatedNamespaces fills in sn.others and sn.users.
func (sn *Snapshot) readRelatedNamespaces(ctx context.Context, k kubectl.Command) {
	related := map[string]bool{}
	// A reference from another namespace must name this one.
	for _, label := range []string{waypointNamespaceLabel, canaryNamespaceLabel} {
		var found objectList
		err := k.Get(ctx, &found, "namespaces,pods,services,"+serviceEntryKind+","+workloadEntryKind, "-A", "-l",
			label+"="+sn.namespaceName())
		if err != nil {
			sn.usersErr = err
			break
		}
		for i := range found.Items {
			related[found.Items[i].namespace()] = true
		}
	}
	delete(related, sn.namespaceName())
	sn.users = slices.Sorted(maps.Keys(related))
	for _, o := range slices.Concat(sn.Services, sn.entries, sn.Pods) {
		canary, _ := declaredCanary(&o, &sn.Namespace)
		related[canary.namespace] = true
		related[sn.effectiveWaypoint(&o).namespace] = true
	}
	related[sn.namespaceWaypoint().namespace] = true
	delete(related, "")
	delete(related, sn.namespaceName())
	names := slices.Sorted(maps.Keys(related))
	sn.others = make([]*Snapshot, len(names))
	forEach(len(names), func(i int) { sn.others[i] = readNamespace(ctx, k, names[i]) })
	if root := sn.istio.RootNamespace; sn.in(root) == nil {
		var unread map[string]error
		sn.meshWide, unread = readKinds(ctx, k, meshWideKinds, "-n", root)
		sn.meshWideErr = joinUnread(unread)
	} else {
		sn.meshWideErr = joinUnread(sn.in(root).unread)
	}
	sn.meshWideErr = cmp.Or(sn.istio.MeshErr, sn.meshWideErr)
}

// forEach calls do concurrently for 0 to n-1, and waits for the calls.
func forEach(n int, do func(i int)) {
	var calls sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentReads)
	for i := range n {
		calls.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			do(i)
		})
	}
	calls.Wait()
}

// unknownKind matches kubectl's error for a kind that the cluster does not
// have. Older Istio releases lack some kinds.
var unknownKind = lazyregexp.New(`the server doesn't have a resource type "([^"]+)"`)

// forbiddenKind matches a line of kubectl's error for a missing permission, and
// captures the resource and its API group.
var forbiddenKind = lazyregexp.New(`.*cannot list resource "([^"]+)" in API group "([^"]*)".*`)

// readKinds lists the objects of the given kinds, and returns the errors by
// kind. A kind that the cluster does not have is not an error.
func readKinds(ctx context.Context, k kubectl.Command, kinds []string, args ...string) (
	[]kubeObject, map[string]error,
) {
	unread := map[string]error{}
	for len(kinds) > 0 {
		var all objectList
		list := strings.Join(kinds, ",")
		err := k.Get(ctx, &all, append([]string{list}, args...)...)
		if err == nil {
			return all.Items, unread
		}
		for _, m := range forbiddenKind().FindAllStringSubmatch(err.Error(), -1) {
			unread[strings.TrimSuffix(m[1]+"."+m[2], ".")] = &kubectl.ForbiddenError{Verb: "list", Resource: m[1], Detail: m[0]}
		}
		unknown := unknownKind().FindStringSubmatch(err.Error())
		rest := slices.DeleteFunc(slices.Clone(kinds), func(kind string) bool {
			// The error omits the group, and two groups have gateways.
			isUnknown := unknown != nil && strings.HasPrefix(kind, unknown[1]+".") && (unknown[1] != "gateways" || len(kinds) == 1)
			return unread[kind] != nil || isUnknown
		})
		switch {
		case len(rest) < len(kinds):
			kinds = rest
		case len(kinds) == 1:
			unread[list] = err
			return nil, unread
		case unknown != nil || kubectl.IsForbidden(err) || strings.Contains(err.Error(), "Error from server"):
			found, errs := make([][]kubeObject, len(kinds)), make([]map[string]error, len(kinds))
			forEach(len(kinds), func(i int) { found[i], errs[i] = readKinds(ctx, k, kinds[i:i+1], args...) })
			for _, more := range errs {
				maps.Copy(unread, more)
			}
			return slices.Concat(found...), unread
		default: // each further run would wait for the same server, or ask for the same login
			for _, kind := range kinds {
				unread[kind] = errors.New(strings.Replace(err.Error(), list, "...", 1))
			}
			return nil, unread
		}
	}
	return nil, unread
}

var errMissingPermission = errors.New("missing permission")

// joinUnread returns one short error for the kinds that could not be read, or
// nil if there are none.
func joinUnread(unread map[string]error) error {
	if len(unread) == 0 {
		return nil
	}
	kinds := slices.Sorted(maps.Keys(unread))
	for _, kind := range kinds {
		if !kubectl.IsForbidden(unread[kind]) {
			return unread[kind]
		}
	}
	return fmt.Errorf("%w to read %s", errMissingPermission, strings.Join(kinds, ", "))
}
