package manifest

import (
	"cmp"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"
)

// An UndecodedResource is a Kubernetes object whose spec is not decoded yet. The
// "waypoint demo" command needs more kinds than a [Set] holds, and reads them
// as Resources in order to share this package's parser, types and error
// messages.
type UndecodedResource struct {
	SourceLocation
	// APIVersion and Kind are both empty if the document is not a Kubernetes
	// object.
	APIVersion, Kind string
	// Namespace is "default" if the object does not set one.
	Namespace, Name string
	// Labels is set by [UndecodedResource.DecodeMetadata].
	Labels map[string]string

	root *documentNode
}

// ReadResources parses source and returns its objects, with lists replaced by
// their items. If some documents are invalid, it returns the others together
// with an error of type [Errors].
func ReadResources(source SourceFile) ([]*UndecodedResource, error) {
	result := parseSource(source)
	var all []*UndecodedResource
	var add func(at SourceLocation, n *documentNode, kind, version string)
	add = func(at SourceLocation, n *documentNode, kind, version string) {
		kind = cmp.Or(n.stringField("kind"), kind)
		version = cmp.Or(n.stringField("apiVersion"), version)
		if itemKind, ok := strings.CutSuffix(kind, "List"); ok && n.memberValue("items") != nil {
			for _, item := range n.memberValue("items").elements() {
				add(SourceLocation{at.File, at.DocumentNumber, item.line}, item, itemKind, version)
			}
			return
		}
		metadata := n.memberValue("metadata")
		r := &UndecodedResource{
			SourceLocation: at,
			APIVersion:     version,
			Kind:           kind,
			root:           n,
			Namespace:      cmp.Or(metadata.stringField("namespace"), defaultNamespace),
			Name:           metadata.stringField("name"),
		}
		looksLikeObject := kind != "" || version != "" || metadata != nil || n.memberValue("spec") != nil
		switch {
		case looksLikeObject && (kind == "" || version == ""):
			result.errors = append(result.errors,
				&Error{SourceLocation: at, Problem: "kind and apiVersion must be non-empty strings"})
		case n.kind != kindNull:
			all = append(all, r)
		}
	}
	for _, d := range result.documents {
		add(d.location, d.documentNode, "", "")
	}
	if len(result.errors) > 0 {
		return all, result.errors
	}
	return all, nil
}

// String returns the kind and name, such as "Service shop/cart".
func (r *UndecodedResource) String() string {
	switch {
	case r.Name == "":
		return r.Kind
	case r.Kind == "Namespace":
		return r.Kind + " " + r.Name
	}
	return r.Kind + " " + r.Namespace + "/" + r.Name
}

// Group returns the API group, which is empty for core kinds such as Service.
func (r *UndecodedResource) Group() string { return groupOf(r.APIVersion) }

// Errorf returns an error for the field at path, such as "spec.rules[0]", with
// the file and line.
func (r *UndecodedResource) Errorf(path, format string, args ...any) error {
	return r.collectDecodeErrors(func(d *objectDecoder) { d.addErrorAt(path, format, args...) })
}

// collectDecodeErrors calls decode and returns the problems that it records.
func (r *UndecodedResource) collectDecodeErrors(decode func(*objectDecoder)) error {
	d := objectDecoder{root: r.root}
	decode(&d)
	if len(d.errs) == 0 {
		return nil
	}
	for _, e := range d.errs {
		e.File = r.File
		e.DocumentNumber = r.DocumentNumber
		e.Object = r.String()
	}
	return Errors(d.errs)
}

// DecodeMetadata validates everything except the spec, and sets r.Labels. The
// object may have the top-level fields in extra.
func (r *UndecodedResource) DecodeMetadata(extra ...string) error {
	return r.collectDecodeErrors(func(d *objectDecoder) {
		var h rawObject
		d.decode("", r.root.without(extra...), &h)
		r.Labels = h.Metadata.Labels
		if r.Name == "" && len(d.errs) == 0 {
			d.addErrorAt("metadata", "name is missing")
		}
	})
}

// DecodeSpec decodes the resource's spec into the struct that v points to,
// using the json tags of its fields. It returns an error if the spec has a key
// that the struct lacks.
//
// To accept and ignore some keys, list them in the "others" tag of a field
// named _. For example, the tag `others:"a b"` ignores the keys a and b.
func (r *UndecodedResource) DecodeSpec(v any) error {
	return r.collectDecodeErrors(func(d *objectDecoder) {
		if spec := r.root.memberValue("spec"); spec != nil {
			d.decode("spec", spec, v)
		}
	})
}

// DecodeProtoSpec decodes the spec into a message of Istio's API, with the
// rules that istiod uses.
func (r *UndecodedResource) DecodeProtoSpec(m proto.Message) error {
	return r.collectDecodeErrors(func(d *objectDecoder) { d.decodeProto("spec", r.root.memberValue("spec"), m, false) })
}

// JSON returns the whole object as JSON.
func (r *UndecodedResource) JSON() []byte { return r.root.toJSON() }

// RawJSON is a field of any type that [UndecodedResource.DecodeSpec] stores as
// JSON. It is nil if the field is absent or null.
type RawJSON []byte

// ServiceInfo is the part of a Service's spec that affects routing.
type ServiceInfo struct {
	ClusterIP, Type string
	Selector        map[string]string
	Ports           []ServicePortInfo
}

// ServicePortInfo is one port of a Service.
type ServicePortInfo struct {
	Name, Protocol, AppProtocol string
	Port                        uint16
	// At most one of TargetPort and TargetPortName is set.
	TargetPort     uint16
	TargetPortName string
}

// DecodeService decodes the spec of a Service.
func (r *UndecodedResource) DecodeService() (*ServiceInfo, error) {
	var spec serviceSpec
	if err := r.DecodeSpec(&spec); err != nil {
		return nil, err
	}
	info := &ServiceInfo{ClusterIP: spec.ClusterIP, Type: spec.Type, Selector: spec.Selector}
	return info, r.collectDecodeErrors(func(d *objectDecoder) {
		for i, in := range spec.Ports {
			port := ServicePortInfo{Name: in.Name, Protocol: in.Protocol, AppProtocol: in.AppProtocol, Port: in.Port}
			if target := in.TargetPort; target != nil && target.kind == kindString {
				port.TargetPortName = target.scalarText
			} else if target != nil {
				d.decode(fmt.Sprintf("spec.ports[%d].targetPort", i), target, &port.TargetPort)
			}
			info.Ports = append(info.Ports, port)
		}
	})
}

// PodInfo describes a Pod, or the pods of a Deployment or a similar kind.
type PodInfo struct {
	Replicas       int
	Labels         map[string]string
	MatchLabels    map[string]string // the controller's selector
	ServiceAccount string
	HostNetwork    bool
	Ports          []ContainerPortInfo
}

// ContainerPortInfo is a port that a container declares.
type ContainerPortInfo struct {
	Name     string `json:"name"`
	Port     uint16 `json:"containerPort"`
	Protocol string `json:"protocol"`

	_ ignoredInputField `others:"hostPort hostIP"`
}

// DecodePods decodes the spec of a Pod, or of a controller with a pod template.
// [UndecodedResource.DecodeMetadata] must be called first.
func (r *UndecodedResource) DecodePods() (*PodInfo, error) {
	var spec workloadSpec
	info := &PodInfo{Replicas: 1, Labels: r.Labels}
	pod := &spec.Template.Spec
	path := "spec"
	var err error
	if r.Kind == "Pod" {
		err = r.DecodeSpec(pod)
	} else {
		err = r.DecodeSpec(&spec)
		info.Labels = spec.Template.Metadata.Labels
		path = "spec.template.spec"
	}
	if err != nil {
		return nil, err
	}
	info.ServiceAccount = cmp.Or(pod.ServiceAccountName, pod.ServiceAccount, "default")
	info.HostNetwork = pod.HostNetwork
	return info, r.collectDecodeErrors(func(d *objectDecoder) {
		for field, into := range map[string]any{
			"spec.replicas": &info.Replicas, "spec.selector.matchLabels": &info.MatchLabels,
		} {
			if n := r.root.valueAtPath(field); n != nil {
				d.decode(field, n, into)
			}
		}
		for i, c := range pod.Containers {
			if c.Ports != nil {
				d.decode(fmt.Sprintf("%s.containers[%d].ports", path, i), c.Ports, &info.Ports)
			}
		}
	})
}
