package manifests

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A File is a YAML or JSON file that contains one or more documents.
type File struct {
	Name string
	Data []byte
	// Namespace is used for the objects that specify none. If it is empty, they
	// are in "default".
	Namespace string
	// Subdir is the directory that contains the file, directly below a path
	// that the user supplied. It is empty for a top-level file.
	Subdir string
	// BuiltIn is true for the built-in manifests that complete a user's
	// manifests. If such a file is loaded, the waypoint serves every Service
	// that does not opt out or depend on another waypoint's policies. A user
	// who supplies no Gateway is assumed to have created the waypoint with
	// istioctl, in any namespace.
	BuiltIn bool

	onlyClients bool // the file has the generated clients of a complete mesh
}

// resources returns the objects in f. After an error, it returns the valid ones.
func (f *File) resources() ([]*manifest.UndecodedResource, error) {
	all, err := manifest.ReadResources(manifest.SourceFile{Name: f.Name, Data: f.Data})
	for _, r := range all {
		if f.Namespace != "" && decodePartialObject(r).Metadata.Namespace == "" {
			r.Namespace = f.Namespace
		}
	}
	return all, err
}

// ReadPath reads the file root, or all manifests in the directory root and its
// subdirectories, in name order. It skips hidden files and directories.
func ReadPath(root string) ([]File, error) {
	var out []File
	root, err := filepath.EvalSymlinks(root)
	if err != nil {
		return nil, err
	}
	err = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case path == root:
		case strings.HasPrefix(e.Name(), "."):
			if e.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		// Use Stat because the files of a mounted ConfigMap are symbolic links.
		if info, err := os.Stat(path); err != nil || info.IsDir() || (path != root && !IsManifest(path)) {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if b, err = manifest.DecodeText(b); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		name, err := filepath.Rel(root, path)
		if name == "." {
			name = filepath.Base(path)
		}
		out = append(out, File{Name: name, Data: b})
		return err
	})
	if err == nil && len(out) == 0 {
		err = fmt.Errorf("%s: no manifests found (*.yaml, *.yml, *.json)", root)
	}
	return out, err
}

// IsManifest reports whether name is the name of a manifest: a non-hidden file
// with the extension .yaml, .yml or .json.
func IsManifest(name string) bool {
	ext := filepath.Ext(name)
	return (ext == ".yaml" || ext == ".yml" || ext == ".json") && !strings.HasPrefix(filepath.Base(name), ".")
}

// A manifestDocument is an object together with the file that defines it.
type manifestDocument struct {
	*manifest.UndecodedResource
	file *File
}

// notApplied stands for a missing creationTimestamp.
const notApplied = "9999"

// created returns the object's creationTimestamp, in a form that sorts by age.
// An object without one has not been applied yet, so it is the newest.
func (d *manifestDocument) created() string {
	t, err := time.Parse(time.RFC3339, decodePartialObject(d.UndecodedResource).Metadata.CreationTimestamp)
	if err != nil {
		return notApplied
	}
	return t.UTC().Format(time.RFC3339)
}

// compareAge orders objects as istiod does, with the oldest first.
func compareAge(a, b *manifestDocument) int {
	return cmp.Or(cmp.Compare(a.created(), b.created()), cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Namespace, b.Namespace))
}

// A meshReader collects the objects from all documents and then assembles them
// into a Mesh.
type meshReader struct {
	mesh              Mesh
	labelsByNamespace map[string]map[string]string
	services          []serviceWithSourceManifest
	pods              []*Pod
	destinationRules  []*destinationRule
	namespace         string // see File.Namespace
	policyManifests   *manifest.Set
	warnings          manifestWarnings
	hostParser        hostParser
	builtIn           bool

	builtInNamespaces    map[string]bool
	generatedClients     map[ServiceAccount]bool
	servesServices       map[Waypoint]bool  // whether each is a waypoint for Services
	waypointNamespaces   map[string]bool    // namespaces with a waypoint for Services
	allowedRoutes        mesh.AllowedRoutes // of the waypoint
	targetedGateways     []Waypoint         // by policies and extensions
	policyTargetServices map[string]bool    // by Service key
	// otherWaypoints is a waypoint that a Service would use, if none uses the
	// demo's.
	otherWaypoints Waypoint
}

// Load parses files and returns the mesh that they describe. The error lists
// all problems that were found.
func Load(files []File) (*Mesh, error) {
	r := newReader(Waypoint{})
	m, err := r.load(files)
	if r.otherWaypoints.Name != "" {
		return newReader(r.otherWaypoints).load(files)
	}
	return m, err
}

// newReader returns a meshReader, which builds the demo's mesh from manifests.
// w names the waypoint that the demo will run. If w is the zero value, the
// first waypoint in the manifests is used.
func newReader(w Waypoint) *meshReader {
	return &meshReader{
		mesh:                 Mesh{Waypoint: w},
		labelsByNamespace:    map[string]map[string]string{},
		builtInNamespaces:    map[string]bool{},
		generatedClients:     map[ServiceAccount]bool{},
		servesServices:       map[Waypoint]bool{},
		waypointNamespaces:   map[string]bool{},
		policyTargetServices: map[string]bool{},
	}
}

func (r *meshReader) load(files []File) (*Mesh, error) {
	documents, sources, errs := r.parseFiles(files)
	for _, d := range documents {
		r.hostParser.addKnown(d.UndecodedResource)
		r.recordPolicyTargets(d)
	}
	// Other objects refer to the waypoint, so Gateways are read first.
	for _, gateways := range []bool{true, false} {
		for _, d := range documents {
			if (d.Kind == "Gateway") == gateways {
				errs = append(errs, r.readObject(d))
			}
		}
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	if err := r.readPolicies(sources); err != nil {
		return nil, err
	}
	if err := r.resolveReferences(); err != nil {
		return nil, err
	}
	if err := r.readSettings(sources); err != nil {
		return nil, err
	}
	r.mesh.Warnings = r.warnings.lines()
	return &r.mesh, nil
}

// parseFiles returns the objects in files, and the files that contain any. As
// with kubectl apply, a later definition of an object replaces an earlier one.
func (r *meshReader) parseFiles(
	files []File,
) (documents []*manifestDocument, sources []manifest.SourceFile, errs []error) {
	positions := map[string]int{}
	for i := range files {
		f := &files[i]
		r.builtIn = r.builtIn || f.BuiltIn
		source := manifest.SourceFile{Name: f.Name, Data: f.Data}
		r.namespace = cmp.Or(r.namespace, f.Namespace)
		resources, err := f.resources()
		if isToolFile(f, resources, err) {
			r.warnings.add(f.Name, "skipped because it is a Helm or Kustomize file, which the demo does not apply")
			continue
		}
		errs = append(errs, err)
		if !slices.ContainsFunc(resources, func(r *manifest.UndecodedResource) bool { return r.Kind != "" }) {
			if len(resources) > 0 {
				r.warnings.add(f.Name, "skipped because it contains no Kubernetes object")
			}
			continue
		}
		sources = append(sources, source)
		for _, resource := range resources {
			d, key := &manifestDocument{resource, f}, resource.Group()+" "+resource.String()
			if at, ok := positions[key]; ok && d.Name != "" {
				if old := documents[at]; !bytes.Equal(old.JSON(), d.JSON()) {
					r.warnf(d, "the definition at %s replaces the one at %s", d.SourceLocation, old.SourceLocation)
					r.mesh.FirstDuplicate = cmp.Or(r.mesh.FirstDuplicate, d.String())
				}
				documents[at] = d
				continue
			}
			positions[key] = len(documents)
			documents = append(documents, d)
		}
	}
	return documents, sources, errs
}

// parsersByResourceKind returns a map from each supported Kubernetes kind and
// API group to the function that reads objects of that kind.
func (r *meshReader) parsersByResourceKind() map[string]func(*manifestDocument) error {
	readElsewhere := func(*manifestDocument) error { return nil } // see readPolicies
	return map[string]func(*manifestDocument) error{
		"Namespace.": func(d *manifestDocument) error {
			r.labelsByNamespace[d.Name] = d.Labels
			r.builtInNamespaces[d.Name] = d.file.BuiltIn
			return nil
		},
		"ServiceAccount.": func(d *manifestDocument) error {
			r.mesh.ServiceAccounts = append(r.mesh.ServiceAccounts, ServiceAccount{d.Namespace, d.Name})
			r.generatedClients[ServiceAccount{d.Namespace, d.Name}] = d.file.onlyClients
			return nil
		},
		"Service.":                                r.readService,
		"Pod.":                                    r.readPods,
		"Deployment.apps":                         r.readPods,
		"StatefulSet.apps":                        r.readPods,
		"DaemonSet.apps":                          r.readPods,
		"ReplicaSet.apps":                         r.readPods,
		"Gateway." + gatewayAPIGroup:              r.readGateway,
		"HTTPRoute." + gatewayAPIGroup:            r.readHTTPRoute,
		"GRPCRoute." + gatewayAPIGroup:            r.readGRPCRoute,
		"VirtualService.networking.istio.io":      r.readVirtualService,
		"DestinationRule.networking.istio.io":     r.readDestinationRule,
		"ProxyConfig.networking.istio.io":         r.readProxyConfig,
		"EnvoyFilter.networking.istio.io":         r.readEnvoyFilter,
		"WasmPlugin.extensions.istio.io":          r.readWasmPlugin,
		"TrafficExtension.extensions.istio.io":    r.readTrafficExtension,
		"AuthorizationPolicy.security.istio.io":   readElsewhere,
		"RequestAuthentication.security.istio.io": readElsewhere,
	}
}

func (r *meshReader) readObject(d *manifestDocument) error {
	read := r.parsersByResourceKind()[d.Kind+"."+d.Group()]
	switch {
	case d.Kind == "":
		return d.Errorf("", "not a Kubernetes object")
	case read == nil && d.Kind != "PeerAuthentication" && d.Group() == "security.istio.io",
		read == nil && d.Kind != "AuthorizationPolicy" &&
			manifest.SuggestName(d.Kind, []string{"AuthorizationPolicy"}) != "":
		return d.Errorf("kind",
			"unknown kind; expected AuthorizationPolicy, RequestAuthentication or PeerAuthentication")
	case read == nil && d.Kind == "Gateway":
		r.warnf(d, "skipped because the demo does not simulate ingress or egress gateways")
		return nil
	case read == nil:
		r.warnf(d, "skipped because the demo does not simulate this kind")
		return nil
	}
	var extra []string
	if d.Kind == "ServiceAccount" {
		extra = []string{"automountServiceAccountToken", "secrets", "imagePullSecrets"}
	}
	if err := d.DecodeMetadata(extra...); err != nil {
		return err
	}
	return read(d)
}

// resolveReferences finishes building the mesh once all manifests have been
// read, by resolving the references between their objects. It returns all
// errors that it finds.
func (r *meshReader) resolveReferences() error {
	if r.mesh.Waypoint.Name == "" {
		return errNoWaypoint
	}
	if err := r.resolveServices(); err != nil {
		return err
	}
	r.enrollPods()
	r.attachDestinationRules()
	r.attachRoutes()
	r.checkPlugins()
	for _, p := range r.mesh.Pods {
		r.mesh.ServiceAccounts = append(r.mesh.ServiceAccounts, p.ServiceAccount)
	}
	slices.SortFunc(r.mesh.ServiceAccounts, func(a, b ServiceAccount) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	r.mesh.ServiceAccounts = slices.Compact(r.mesh.ServiceAccounts)
	r.addClientPods()
	if err := errors.Join(r.checkPolicies()...); err != nil {
		return err
	}
	return r.compileZtunnelPolicies()
}
