// Package installation finds the Istio installation that serves a waypoint.
//
// Istio can be installed in any namespace, under a revision, and with any root
// namespace and trust domain. A command that assumed the defaults would miss
// mesh-wide policies or talk to an istiod that does not exist.
package installation

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
)

const (
	revisionLabel    = "istio.io/rev"
	tagLabel         = "istio.io/tag"
	defaultRevision  = "default"
	defaultNamespace = "istio-system"
	monitoringPort   = 15014
)

// Istio describes one control plane. A field that could not be read has the
// most likely value, and VersionErr or MeshErr says why.
type Istio struct {
	Namespace string // of istiod
	Revision  string // "default" for an installation without a revision
	// Tag is the revision tag through which the waypoint selects Revision. It is
	// empty if there is none, or if the waypoint's pods name the revision.
	Tag string
	// NeedsLabel is true if nothing selects Revision, which was chosen because it
	// is the only one. A new Gateway must then name it.
	NeedsLabel bool

	// Version is istiod's version, such as "1.27.3". It is empty if VersionErr
	// is set.
	Version    string
	VersionErr error

	RootNamespace, TrustDomain string
	// MeshConfigMap is the ConfigMap with the MeshConfig, as JSON. It is nil if
	// MeshErr is set.
	MeshConfigMap []byte
	MeshErr       error
}

// Service returns the name of istiod's Service.
func (i *Istio) Service() string { return i.revisioned("istiod") }

func (i *Istio) revisioned(name string) string {
	if i.Revision == defaultRevision {
		return name
	}
	return name + "-" + i.Revision
}

// Options selects the waypoint whose installation [Discover] returns.
type Options struct {
	Namespace string // of the waypoint
	// Gateway names the waypoint. If it is empty or does not exist yet, another
	// waypoint of the namespace or the namespace's labels are used.
	Gateway string
	// Revision and IstioNamespace, if set, override what the cluster shows.
	// Revision may be a tag.
	Revision, IstioNamespace string
}

// object holds the fields that this package reads from objects of any kind.
type object struct {
	Kind     string
	Metadata struct {
		Name, Namespace     string
		Labels, Annotations map[string]string
	}
	Spec struct {
		Containers []struct {
			Name, Image string
			Env         []struct{ Name, Value string }
		}
	}
	Status struct{ Phase any }
}

type objectList struct{ Items []object }

func (o *object) env(name string) string {
	for _, c := range o.Spec.Containers {
		for _, e := range c.Env {
			if e.Name == name && c.Name == replicas.ProxyContainer {
				return e.Value
			}
		}
	}
	return ""
}

// Discover returns the installation that serves a waypoint. It uses whatever
// the user may read, so a user with access to one namespace gets a partial
// result.
func Discover(ctx context.Context, k kubectl.Command, o Options) *Istio {
	i := &Istio{Revision: o.Revision}
	if i.Revision == "" {
		i.readWaypoint(ctx, k, o)
	}
	i.Namespace = cmp.Or(o.IstioNamespace, i.Namespace)
	pod, err := i.findIstiod(ctx, k)
	if err == nil {
		i.Namespace = pod.Metadata.Namespace
		i.Version, err = readVersion(ctx, k, pod)
	}
	if err != nil {
		i.VersionErr = fmt.Errorf("cannot determine istiod's version: %w", err)
	}
	i.Namespace = cmp.Or(i.Namespace, defaultNamespace)
	if err := i.readMesh(ctx, k); err != nil {
		i.MeshErr = fmt.Errorf("cannot read the mesh configuration: %w", err)
	}
	// Istio's charts use istiod's namespace as the root namespace.
	i.RootNamespace = cmp.Or(i.RootNamespace, i.Namespace)
	i.TrustDomain = cmp.Or(i.TrustDomain, "cluster.local")
	return i
}

// istiodAddress matches the address of istiod's Service, and captures its
// namespace.
var istiodAddress = regexp.MustCompile(`^istiod[-a-z0-9]*\.([-a-z0-9]+)\.svc\b`)

// readWaypoint fills in what the waypoint's own namespace shows. It ignores
// errors, because the caller reads that namespace too and reports them.
func (i *Istio) readWaypoint(ctx context.Context, k kubectl.Command, o Options) {
	var pods objectList
	_ = k.Get(ctx, &pods, "pods", "-n", o.Namespace, "-l", replicas.GatewayLabel)
	if pod := choosePod(pods.Items, o.Gateway); pod != nil {
		var config struct{ DiscoveryAddress string }
		_ = json.Unmarshal([]byte(pod.env("PROXY_CONFIG")), &config)
		if m := istiodAddress.FindStringSubmatch(cmp.Or(config.DiscoveryAddress, pod.env("CA_ADDR"))); m != nil {
			i.Namespace = m[1]
		}
		i.Revision = pod.Metadata.Annotations[revisionLabel]
		i.TrustDomain = pod.env("TRUST_DOMAIN")
		return
	}
	var gateway, namespace object
	if o.Gateway != "" {
		_ = k.Get(ctx, &gateway, "gateways.gateway.networking.k8s.io", o.Gateway, "-n", o.Namespace)
	}
	_ = k.Get(ctx, &namespace, "namespace", o.Namespace)
	i.Revision = cmp.Or(gateway.Metadata.Labels[revisionLabel], namespace.Metadata.Labels[revisionLabel],
		defaultRevision)
}

// choosePod returns a pod of the Gateway, or else of any gateway that Istio has
// deployed, or else nil.
func choosePod(pods []object, gateway string) *object {
	var chosen *object
	for n := range pods {
		p := &pods[n]
		switch {
		case p.Metadata.Annotations[revisionLabel] == "":
		case p.Metadata.Labels[replicas.GatewayLabel] == gateway:
			return p
		case chosen == nil:
			chosen = p
		}
	}
	return chosen
}

// findIstiod returns a running pod of i.Revision. If that is a tag, findIstiod
// replaces it with the revision that it points to.
func (i *Istio) findIstiod(ctx context.Context, k kubectl.Command) (*object, error) {
	pod, err := i.findPod(ctx, k)
	if pod != nil {
		return pod, nil
	}
	var tags objectList
	if k.Get(ctx, &tags, "mutatingwebhookconfigurations", "-l", tagLabel+"="+i.Revision) != nil ||
		len(tags.Items) == 0 {
		return i.findOnlyRevision(ctx, k, err)
	}
	i.Tag = i.Revision
	i.Revision = cmp.Or(tags.Items[0].Metadata.Labels[revisionLabel], defaultRevision)
	return i.findPod(ctx, k)
}

// findOnlyRevision returns a pod of the cluster's only revision, if the default
// revision was assumed but does not exist. Otherwise it returns notFound.
func (i *Istio) findOnlyRevision(ctx context.Context, k kubectl.Command, notFound error) (*object, error) {
	var pods objectList
	if i.Revision != defaultRevision || k.Get(ctx, &pods, "pods", "-l", "app=istiod", "--all-namespaces") != nil ||
		len(pods.Items) == 0 {
		return nil, notFound
	}
	revision := pods.Items[0].Metadata.Labels[revisionLabel]
	if revision == "" || revision == defaultRevision ||
		slices.ContainsFunc(pods.Items, func(p object) bool { return p.Metadata.Labels[revisionLabel] != revision }) {
		return nil, notFound
	}
	i.Revision = revision
	i.NeedsLabel = true
	return i.findPod(ctx, k)
}

func (i *Istio) findPod(ctx context.Context, k kubectl.Command) (*object, error) {
	args := []string{"pods", "-l", "app=istiod," + revisionLabel + "=" + i.Revision}
	var pods objectList
	var err error
	if i.Namespace == "" {
		err = k.Get(ctx, &pods, append(args, "--all-namespaces")...)
	}
	if i.Namespace != "" || kubectl.IsForbidden(err) {
		err = k.Get(ctx, &pods, append(args, "-n", cmp.Or(i.Namespace, defaultNamespace))...)
	}
	if err != nil {
		return nil, err
	}
	running := slices.IndexFunc(pods.Items, func(p object) bool { return p.Status.Phase == "Running" })
	if running < 0 {
		return nil, fmt.Errorf("no istiod pod of revision %s is running", i.Revision)
	}
	return &pods.Items[running], nil
}

var (
	// imageVersion matches the tag of an image of a release, such as
	// pilot:1.27.3-distroless.
	imageVersion = regexp.MustCompile(`:v?(1\.\d+\.\d+)[^/]*$`)
	// buildVersion matches the response of istiod's /version. A development
	// build has no patch number.
	buildVersion = regexp.MustCompile(`^1\.\d+(\.\d+)?`)
)

// readVersion returns the version in the tag of istiod's image. If the tag has
// none, it asks istiod, which requires permission to forward a port.
func readVersion(ctx context.Context, k kubectl.Command, pod *object) (string, error) {
	for _, c := range pod.Spec.Containers {
		if m := imageVersion.FindStringSubmatch(c.Image); m != nil && c.Name == "discovery" {
			return m[1], nil
		}
	}
	tunnel, err := k.ForwardPort(ctx, pod.Metadata.Namespace, "pod/"+pod.Metadata.Name, monitoringPort)
	if err != nil {
		return "", err
	}
	defer tunnel.Close()
	body, err := replicas.Fetch(ctx, "http://"+tunnel.Address+"/version")
	if err != nil {
		return "", err
	}
	version := buildVersion.Find(body)
	if version == nil {
		return "", fmt.Errorf("pod %s reports version %.40q", pod.Metadata.Name, body)
	}
	return string(version), nil
}

func (i *Istio) readMesh(ctx context.Context, k kubectl.Command) error {
	raw, err := k.Run(ctx, "", "get", "-o", "json", "configmap", i.revisioned("istio"), "-n", i.Namespace)
	if err != nil {
		return err
	}
	var configMap struct{ Data struct{ Mesh *string } }
	if err := json.Unmarshal(raw, &configMap); err != nil {
		return err
	}
	if configMap.Data.Mesh == nil {
		return errors.New("ConfigMap " + i.revisioned("istio") + ` has no key "mesh"`)
	}
	var mesh struct{ RootNamespace, TrustDomain string }
	if err := yaml.Unmarshal([]byte(*configMap.Data.Mesh), &mesh); err != nil {
		return err
	}
	i.MeshConfigMap = raw
	// These are istiod's own defaults, wherever it runs.
	i.RootNamespace = cmp.Or(mesh.RootNamespace, defaultNamespace)
	i.TrustDomain = cmp.Or(mesh.TrustDomain, "cluster.local")
	return nil
}

// OlderThan reports whether istiod is known to be older than release 1.minor.
func (i *Istio) OlderThan(minor int) bool {
	own, isKnown := istio.MinorVersion(i.Version)
	return isKnown && own < minor
}
