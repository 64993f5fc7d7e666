package manifests

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// File is a YAML or JSON file of one or several documents.
type File struct {
	Name string
	Data []byte
	// Demo says that they are the demo's own, laid under those of a user. Their waypoint then serves every Service that does not opt out: a user who has
	// not written one down made it by istioctl, in whatever namespace.
	Demo bool
}

// ReadPath reads a file, or the manifests of a folder with its subfolders, by name.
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
		if info, err := os.Stat(path); err != nil || info.IsDir() || path != root && !IsManifest(path) { // a ConfigMap's files are symbolic links
			return err
		}
		b, err := os.ReadFile(path) //nolint:gosec // the user's own
		if err != nil {
			return err
		}
		if b, err = manifest.Text(b); err != nil {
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

// IsManifest tells by its name whether a file is one.
func IsManifest(name string) bool {
	ext := filepath.Ext(name)
	return (ext == ".yaml" || ext == ".yml" || ext == ".json") && !strings.HasPrefix(filepath.Base(name), ".")
}

// document is one object with its place, for errors.
type document struct {
	head
	file *File
	at   string // "policies.yaml, document 2 (AuthorizationPolicy default/allow-get)"
}

func (d *document) errorf(format string, args ...any) error {
	return fmt.Errorf("%s: %w", d.at, fmt.Errorf(format, args...))
}

// spec decodes the spec strictly.
func (d *document) spec(into any) error {
	if len(d.Spec) == 0 {
		return nil
	}
	if err := decodeStrict(d.Spec, into); err != nil {
		return fmt.Errorf("%s: spec.%w", d.at, err)
	}
	return nil
}

// reader collects what the documents say before it is put together.
type reader struct {
	mesh       Mesh
	namespaces map[string]map[string]string // labels
	services   []loadedService
	pods       []*Pod
	gateways   []*document
	policies   *manifest.Set
	seen       map[string]string
	madeUp     bool // the mesh is the demo's, with what a user has added
}

// Load reads the manifests. The error lists all that is wrong.
func Load(files []File) (*Mesh, error) {
	r := &reader{namespaces: map[string]map[string]string{}, seen: map[string]string{}}
	var errs []error
	for i := range files {
		f := &files[i]
		r.madeUp = r.madeUp || f.Demo
		texts, _ := manifest.Split(f.Data)
		for i, text := range texts {
			if err := r.document(f, i+1, text); err != nil {
				errs = append(errs, err)
			}
		}
	}
	errs = append(errs, r.readPolicies(files)...)
	if len(errs) == 0 {
		errs = r.finish()
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	return &r.mesh, nil
}

func (r *reader) document(file *File, n int, text []byte) error {
	d := &document{file: file, at: fmt.Sprintf("%s, document %d", file.Name, n)}
	raw, err := yaml.YAMLToJSONStrict(text)
	if err != nil {
		return d.errorf("%w", err)
	}
	if string(raw) == "null" {
		return nil // comments only
	}
	var kind struct {
		APIVersion string            `json:"apiVersion"`
		Kind       string            `json:"kind"`
		Items      []json.RawMessage `json:"items"`
		Metadata   struct {
			Name string `json:"name"`
		} `json:"metadata"`
	}
	if json.Unmarshal(raw, &kind) == nil { // else decodeStrict says what is wrong
		switch {
		case strings.HasSuffix(kind.Kind, "List") && kind.Items != nil: // of kubectl get
			var errs []error
			for _, item := range kind.Items {
				errs = append(errs, r.document(file, n, item))
			}
			return errors.Join(errs...)
		case kind.Kind != "" && kind.APIVersion != "" && !concerned(kind.Kind, kind.APIVersion):
			r.mesh.LeftOut = append(r.mesh.LeftOut, fmt.Sprintf("%s %s: ignored because it does not affect the waypoint", kind.Kind, kind.Metadata.Name))
			return nil
		}
	}
	if err := decodeStrict(raw, &d.head); err != nil {
		return d.errorf("%w", err)
	}
	if d.Metadata.Name == "" {
		return d.errorf("metadata.name: missing")
	}
	clusterScoped := d.Kind == "Namespace"
	if d.Metadata.Namespace == "" && !clusterScoped {
		d.Metadata.Namespace = "default"
	}
	key := strings.TrimPrefix(d.Metadata.Namespace+"/"+d.Metadata.Name, "/")
	d.at += fmt.Sprintf(" (%s %s)", d.Kind, key)
	if other, ok := r.seen[d.Kind+" "+key]; ok {
		return d.errorf("duplicate definition; the first is in %s", other)
	}
	r.seen[d.Kind+" "+key] = d.at
	return r.object(d)
}

// concerned tells whether an object may change what becomes of requests. Of the others, the manifests of a cluster have many.
func concerned(kind, apiVersion string) bool {
	if apiVersion == "v1" {
		return slices.Contains([]string{"Namespace", "ServiceAccount", "Service", "Pod"}, kind)
	}
	group, _, _ := strings.Cut(apiVersion, "/")
	return group == "apps" || strings.HasSuffix(group, "istio.io") || group == "gateway.networking.k8s.io"
}

// leaveOut notes that an object, or a part of it, is not in the mesh of the demo.
func (r *reader) leaveOut(d *document, why string) {
	r.mesh.LeftOut = append(r.mesh.LeftOut, fmt.Sprintf("%s %s/%s: %s", d.Kind, d.Metadata.Namespace, d.Metadata.Name, why))
}

func (r *reader) object(d *document) error {
	group, _, ok := strings.Cut(d.APIVersion, "/")
	if !ok {
		group = ""
	}
	switch d.Kind + "." + group {
	case "Namespace.":
		r.namespaces[d.Metadata.Name] = d.Metadata.Labels
		return d.spec(&namespaceSpec{})
	case "ServiceAccount.":
		r.mesh.Accounts = append(r.mesh.Accounts, Account{d.Metadata.Namespace, d.Metadata.Name})
		return nil
	case "Service.":
		return r.service(d)
	case "Pod.":
		return r.pod(d)
	case "Deployment.apps", "StatefulSet.apps", "DaemonSet.apps", "ReplicaSet.apps":
		return r.deployment(d)
	case "Gateway.gateway.networking.k8s.io":
		r.gateways = append(r.gateways, d)
		return nil
	case "HTTPRoute.gateway.networking.k8s.io":
		return r.httpRoute(d)
	case "VirtualService.networking.istio.io":
		return r.virtualService(d)
	case "DestinationRule.networking.istio.io":
		return r.destinationRule(d)
	case "WasmPlugin.extensions.istio.io":
		return r.plugin(d)
	case "AuthorizationPolicy.security.istio.io", "RequestAuthentication.security.istio.io":
		return nil // readPolicies
	}
	return d.errorf("kind %s of apiVersion %s is not supported by the demo; supported kinds are Namespace, "+
		"ServiceAccount, Service, Pod, Deployment, StatefulSet, DaemonSet, Gateway, HTTPRoute, VirtualService, "+
		"DestinationRule, AuthorizationPolicy, RequestAuthentication and WasmPlugin", d.Kind, d.APIVersion)
}

// finish puts the parts together that refer to each other.
func (r *reader) finish() []error {
	var errs []error
	note := func(err error) {
		if err != nil {
			errs = append(errs, err)
		}
	}
	note(r.gateway())
	note(r.placeServices())
	r.placePods()
	for _, route := range r.mesh.Routes {
		note(r.checkRoute(route))
	}
	for _, p := range r.mesh.Pods {
		r.mesh.Accounts = append(r.mesh.Accounts, p.Account)
	}
	slices.SortFunc(r.mesh.Accounts, func(a, b Account) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	r.mesh.Accounts = slices.Compact(r.mesh.Accounts)
	r.addClients()
	if len(errs) == 0 {
		errs = r.checkPolicies()
	}
	return errs
}

// gateway checks that there is one waypoint.
func (r *reader) gateway() error {
	if len(r.gateways) == 0 {
		return errors.New("the demo requires a Gateway with gatewayClassName istio-waypoint")
	}
	for i, d := range r.gateways {
		var s gatewaySpec
		if err := d.spec(&s); err != nil {
			return err
		}
		if s.GatewayClassName != "istio-waypoint" {
			return d.errorf("spec.gatewayClassName: %q is not supported by the demo; use istio-waypoint", s.GatewayClassName)
		}
		if i > 0 {
			return d.errorf("the demo supports only one waypoint, and %s/%s is already defined", r.mesh.Waypoint.Namespace, r.mesh.Waypoint.Name)
		}
		if l := s.Listeners; len(l) != 1 || l[0].Port != 15008 || l[0].Protocol != "HBONE" {
			return d.errorf("spec.listeners: a waypoint must have exactly one listener, with port 15008 and protocol " +
				"HBONE")
		}
		if f := d.Metadata.Labels["istio.io/waypoint-for"]; f != "" && f != "service" {
			return d.errorf("metadata.labels[istio.io/waypoint-for]: %q is not supported by the demo; use service", f)
		}
		r.mesh.Waypoint = Waypoint{d.Metadata.Namespace, d.Metadata.Name}
	}
	return nil
}

// checkPolicies refuses policies that the demo cannot enforce anywhere: it has no ztunnel that looks at selectors.
func (r *reader) checkPolicies() []error {
	w := r.mesh.Waypoint
	t := istio.Target{Gateway: istio.Object{Namespace: w.Namespace, Name: w.Name}}
	for _, s := range r.mesh.Services {
		t.Objects = append(t.Objects, istio.Object{Kind: "Service", Namespace: s.Namespace, Name: s.Name})
	}
	var errs []error
	for _, p := range r.mesh.Policies {
		at := r.seen["AuthorizationPolicy "+p.Namespace+"/"+p.Name]
		rules, err := istio.Compile([]istio.Policy{p}, t)
		if err != nil {
			errs = append(errs, r.policies.Locate(err))
			continue
		}
		for _, s := range rules.Skipped {
			why := s.Why
			if why == "targets other resources" {
				why = "does not target the waypoint or a Service that uses it"
			}
			errs = append(errs, fmt.Errorf("%s: %s", at, why))
		}
		for _, n := range rules.Notes {
			errs = append(errs, fmt.Errorf("%s: %s", at, n.Text))
		}
	}
	return errs
}
