package conformance

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
)

// A configResource is a resource that determines the policies of a waypoint.
type configResource struct {
	name, kind string
	isMeshWide bool // its objects in the root namespace apply everywhere
	isOptional bool // the check is possible without it
}

var configResources = []configResource{
	{name: "authorizationpolicies.security.istio.io", kind: kindPolicy, isMeshWide: true},
	{name: "requestauthentications.security.istio.io", kind: kindAuthentication, isMeshWide: true},
	{name: "services", kind: "Service"},
	{name: "serviceentries.networking.istio.io", kind: "ServiceEntry"},
	{name: "gateways.gateway.networking.k8s.io", kind: "Gateway"},
	{name: "envoyfilters.networking.istio.io", kind: "EnvoyFilter", isMeshWide: true, isOptional: true},
	{name: "virtualservices.networking.istio.io", kind: "VirtualService", isOptional: true}, // for its rewrites
}

// filesHint is the way out for a user who may not read the mesh-wide settings.
const filesHint = "; ask for that permission, or save your objects with kubectl get -o yaml and pass them with -f"

// A policyReader collects what the user may read of a cluster. A namespace's
// administrator usually may not list the objects of all namespaces.
type policyReader struct {
	*KubeCluster
	namespaces []string // that of the waypoint, and the user's if it is another

	objects    [][]byte
	coverage   manifest.Coverage
	notes      []string
	unreadable Unreadable
}

// ReadPolicies returns the objects that determine the policies that a waypoint in
// namespace must enforce. The notes describe resources that could not be read.
func (c *KubeCluster) ReadPolicies(
	ctx context.Context, namespace string,
) (set *manifest.Set, notes []string, unreadable Unreadable, err error) {
	own := cmp.Or(c.UserNamespace, namespace)
	r := &policyReader{KubeCluster: c, namespaces: slices.Compact([]string{namespace, own})}
	for _, resource := range configResources {
		if err := r.readResource(ctx, resource); err != nil {
			return nil, nil, unreadable, err
		}
	}
	if err := r.readNamespaces(ctx); err != nil {
		return nil, nil, unreadable, err
	}
	r.readMeshConfig(ctx)
	pods := r.readPods(ctx, own)
	if own != namespace {
		pods = append(pods, r.readGatewayPods(ctx, namespace)...)
	}
	var sources []manifest.SourceFile
	for i, o := range r.objects {
		sources = append(sources, manifest.SourceFile{Name: fmt.Sprintf("cluster-%d.json", i), Data: o})
	}
	options := manifest.Options{Namespace: namespace, Cluster: pods, Coverage: r.coverage}
	if set, err = manifest.Read(sources, options); err != nil {
		return nil, nil, unreadable, err
	}
	if idle := r.readIdleWorkloads(ctx, set, own); idle != nil {
		options.Cluster = append(options.Cluster, idle...)
		if set, err = manifest.Read(sources, options); err != nil {
			return nil, nil, unreadable, err
		}
	}
	set.HasAllAuthentications = !set.IsAnyUnreadable(kindAuthentication)
	return set, r.notes, r.unreadable, nil
}

// get adds the objects that "kubectl get" prints for args.
func (r *policyReader) get(ctx context.Context, args ...string) error {
	out, err := r.Kubectl.Run(ctx, "", slices.Concat([]string{"get"}, args, []string{"-o", "json"})...)
	if err == nil {
		r.objects = append(r.objects, out)
	}
	return err
}

func (r *policyReader) readResource(ctx context.Context, resource configResource) error {
	if err := r.get(ctx, resource.name, "--all-namespaces"); err == nil {
		r.coverage.Complete = append(r.coverage.Complete, manifest.Extent{Kind: resource.kind})
		return nil
	}
	root := r.Istio(ctx).RootNamespace
	namespaces := slices.Clone(r.namespaces)
	if resource.isMeshWide && !slices.Contains(namespaces, root) {
		namespaces = append(namespaces, root)
	}
	var readable []string
	for _, namespace := range namespaces {
		extent := manifest.Extent{Kind: resource.kind, Namespace: namespace}
		err := r.get(ctx, resource.name, "-n", namespace)
		isRequired := !resource.isOptional && slices.Contains(r.namespaces, namespace)
		switch {
		case err == nil:
			readable = append(readable, namespace)
			r.coverage.Complete = append(r.coverage.Complete, extent)
		case isRequired:
			return err
		default:
			r.coverage.Unreadable = append(r.coverage.Unreadable, extent)
		}
	}
	if resource.kind == kindPolicy {
		own := r.namespaces[len(r.namespaces)-1]
		r.unreadable = Unreadable{Reason: "the policies in its namespace cannot be listed", ExceptNamespace: own}
		if !slices.Contains(readable, root) {
			r.unreadable = Unreadable{Reason: "the policies in the root namespace " + root + " cannot be listed" + filesHint}
		}
	}
	if !resource.isOptional { // a result says so if it depends on the others
		r.notes = append(r.notes,
			fmt.Sprintf("%s can be read only in namespace %s, so resources in other namespaces that affect this waypoint are not considered",
				resource.name, strings.Join(readable, " and in ")))
	}
	return nil
}

func (r *policyReader) readNamespaces(ctx context.Context) error {
	if err := r.get(ctx, "namespaces"); err == nil {
		return nil
	}
	for _, namespace := range r.namespaces {
		if err := r.get(ctx, "namespace", namespace); err != nil {
			return err
		}
	}
	return nil
}

func (r *policyReader) readMeshConfig(ctx context.Context) {
	istio := r.Istio(ctx)
	if istio.MeshErr == nil {
		r.objects = append(r.objects, istio.MeshConfigMap)
		return
	}
	r.unreadable = Unreadable{Reason: "the mesh configuration cannot be read" + filesHint}
	r.coverage.Unreadable = append(r.coverage.Unreadable, manifest.Extent{Kind: "ConfigMap", Namespace: istio.RootNamespace})
	r.notes = append(r.notes, fmt.Sprintf("%v; assuming the root namespace %s and the trust domain %s", istio.MeshErr,
		istio.RootNamespace, istio.TrustDomain))
	r.objects = append(r.objects, fmt.Appendf(nil, `{"rootNamespace": %q, "trustDomain": %q}`, istio.RootNamespace,
		istio.TrustDomain))
}

// readGatewayPods returns the pods of the Gateways in namespace. They show a waypoint's
// settings, whether a ProxyConfig, a patch or a chart has set them.
func (r *policyReader) readGatewayPods(ctx context.Context, namespace string) (all [][]byte) {
	var list struct{ Items []json.RawMessage }
	if err := r.Kubectl.Get(ctx, &list, "pods", "-n", namespace, "-l", manifest.GatewayNameLabel); err != nil {
		r.notes = append(r.notes, fmt.Sprintf("%v; assuming that only its Gateway and the mesh configuration change the waypoint's settings", err))
		return nil
	}
	return activePods(list.Items)
}

// redirectionAnnotation marks the pods that istio-cni has enrolled in the mesh.
const redirectionAnnotation = "ambient.istio.io/redirection"

// readPods returns the pods of namespace that get traffic, or will get it.
func (r *policyReader) readPods(ctx context.Context, namespace string) (all [][]byte) {
	var list struct{ Items []json.RawMessage }
	if err := r.Kubectl.Get(ctx, &list, "pods", "-n", namespace); err != nil {
		r.notes = append(r.notes, fmt.Sprintf("%v; assuming that the pods take part in the mesh as their namespace does", err))
		return nil
	}
	extent := manifest.Extent{Kind: manifest.KindWorkload, Namespace: namespace}
	r.coverage.Complete = append(r.coverage.Complete, extent)
	return activePods(list.Items)
}

// activePods returns the pods among items that have not ended, as the policy tools read them.
func activePods(items []json.RawMessage) (all [][]byte) {
	for _, text := range items {
		var pod replicas.Pod
		if err := json.Unmarshal(text, &pod); err != nil {
			continue
		}
		var fields struct {
			APIVersion string `json:"apiVersion"`
			Kind       string `json:"kind"`
			Metadata   object `json:"metadata"`
			Spec       object `json:"spec"`
		}
		if err := json.Unmarshal(text, &fields); err != nil {
			continue
		}
		if fields.Kind != "Pod" || pod.Finished() || pod.Terminating() {
			continue
		}
		// The labels only ask for enrollment. A pod that istio-cni has missed is open.
		if pod.Status.Phase == "Running" && pod.Metadata.Annotations[redirectionAnnotation] != "enabled" {
			labels := map[string]string{}
			maps.Copy(labels, pod.Metadata.Labels)
			labels[mesh.LabelDataplaneMode] = "none"
			fields.Metadata["labels"] = labels
		}
		text, _ = json.Marshal(fields) // decoded JSON always encodes
		all = append(all, text)
	}
	return all
}
