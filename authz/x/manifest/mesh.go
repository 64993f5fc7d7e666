package manifest

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Labels that say who serves whom.
const (
	labelUseWaypoint        = "istio.io/use-waypoint"
	labelUseWaypointNS      = "istio.io/use-waypoint-namespace"
	labelWaypointFor        = "istio.io/waypoint-for"
	labelDataplaneMode      = "istio.io/dataplane-mode"
	labelInjection          = "istio-injection"
	labelRevision           = "istio.io/rev"
	labelInject             = "sidecar.istio.io/inject" // also an annotation
	labelTemplateHash       = "pod-template-hash"
	labelIngressUseWaypoint = "istio.io/ingress-use-waypoint"
)

type labels = map[string]string

// meshReader keeps what waits for the namespaces' labels, which may come later in the input.
type meshState struct {
	namespaces              map[string]labels
	conflictingNamespaces   map[string]bool // namespaces that are defined in several ways
	services                []parsedService
	workloads               []parsedWorkload
	portMappings            map[portKey]string
	ingressUseWaypoint      map[istio.Object]string // the label of Services whether ingress gateways go through their waypoint
	addresses               map[istio.Object]netip.Addr
	classicGatewaySelectors []labels                  // that the pods of classic gateways have
	routes                  map[istio.Object][]*Route // by the Service that they lead to
	routeTables             map[string]*[]routeMatch  // of HTTPRoutes, by their parents and hosts
	invalidObjects          map[istio.Object]*Error   // see Set.Mistaken
	callers                 callerIndex
	gatewayPodLabels        map[istio.Object]labels // that the pods of a Gateway get of it
}

// podPort is a port by the name that a workload's containers give it, or the port of a Service. What it leads to is a number, or for a Service such a name.
type portKey struct {
	owner istio.Object
	port  string
}

type parsedService struct {
	istio.Service
	place       Place
	labels      labels
	targetPorts map[string]string // of its ports, as written
}

type parsedWorkload struct {
	istio.Workload
	place       Place
	annotations labels
	pod         podSpec
	hasOwner    bool // it belongs to something else that makes pods
}

func (r *reader) readNamespace(o *object) {
	if !o.decodeSpec(&namespaceSpec{}) {
		return
	}
	if r.checkNamespaceConsistent(o) {
		r.set.mesh.namespaces[o.Metadata.Name] = o.Metadata.Labels
	}
}

func (r *reader) readService(o *object) {
	var spec serviceSpec
	if !o.decodeSpec(&spec) {
		return
	}
	s := istio.Service{
		Object:   istio.Object{Kind: "Service", Namespace: o.Metadata.Namespace, Name: o.Metadata.Name},
		Selector: spec.Selector, Headless: spec.ClusterIP == "None",
	}
	to := map[string]string{}
	for _, p := range spec.Ports {
		if p.Protocol == "UDP" { // no proxy of the mesh sees it
			continue
		}
		name, _, _ := strings.Cut(p.Name, "-")
		if strings.HasPrefix(p.Name, "grpc-web") {
			name = "grpc-web"
		}
		s.Ports = append(s.Ports, istio.Port{Number: p.Port, HTTP: isHTTPPort(cmp.Or(p.AppProtocol, name), p.Port)})
		if p.TargetPort != nil && p.TargetPort.text != "" {
			to[strconv.Itoa(int(p.Port))] = p.TargetPort.text
		}
	}
	if ip, err := netip.ParseAddr(spec.ClusterIP); err == nil { // else it has none
		r.set.mesh.addresses[s.Object] = ip
	}
	r.set.mesh.services = append(r.set.mesh.services, parsedService{s, o.place, o.Metadata.Labels, to})
}

func (r *reader) readServiceEntry(o *object) {
	spec := &networkingv1.ServiceEntry{}
	before := len(o.errs)
	if o.decodeProto("spec", o.Spec, spec, false); len(o.errs) > before {
		return
	}
	s := istio.Service{
		Object: istio.Object{
			Group: "networking.istio.io", Kind: "ServiceEntry", Namespace: o.Metadata.Namespace, Name: o.Metadata.Name,
		},
		Selector: spec.GetWorkloadSelector().GetLabels(),
	}
	r.set.mesh.callers.addHosts(s.Object, spec.GetHosts())
	for _, a := range spec.GetAddresses() {
		if ip, err := netip.ParseAddr(a); err == nil && !r.set.mesh.addresses[s.Object].IsValid() { // else it is a range
			r.set.mesh.addresses[s.Object] = ip
		}
	}
	to := map[string]string{}
	for _, p := range spec.GetPorts() {
		number := uint16(p.GetNumber()) // what is out of range is no port of any request
		s.Ports = append(s.Ports, istio.Port{Number: number, HTTP: isHTTPPort(p.GetProtocol(), number)})
		if p.GetTargetPort() != 0 {
			to[strconv.Itoa(int(number))] = strconv.Itoa(int(p.GetTargetPort()))
		}
	}
	r.set.mesh.services = append(r.set.mesh.services, parsedService{s, o.place, o.Metadata.Labels, to})
}

// isHTTP is Istio's protocol selection: what is not declared is sniffed, save for the well-known ports of protocols in which
// the server speaks first.
func isHTTPPort(protocol string, port uint16) bool {
	switch strings.ToLower(protocol) {
	case "http", "http2", "grpc", "grpc-web", "kubernetes.io/h2c", "kubernetes.io/ws":
		return true
	case "tcp", "tls", "https", "mongo", "redis", "mysql", "udp", "kubernetes.io/wss":
		return false
	}
	return !slices.Contains([]uint16{25, 53, 3306, 27017}, port)
}

func (r *reader) readGateway(o *object) {
	var spec gatewaySpec
	if !o.decodeSpec(&spec) {
		return
	}
	g := istio.Gateway{
		Namespace: o.Metadata.Namespace, Name: o.Metadata.Name, Class: spec.GatewayClassName,
		For: o.Metadata.Labels[labelWaypointFor],
	}
	if !r.checkDuplicate(o, func(first int) bool {
		return first < len(r.set.Mesh.Gateways) && r.set.Mesh.Gateways[first] == g
	}) {
		r.set.Mesh.Gateways = append(r.set.Mesh.Gateways, g)
		given := o.Metadata.Labels
		if own := o.Spec.get("infrastructure").get("labels"); own != nil {
			given = stringMap(own)
		}
		r.set.mesh.gatewayPodLabels[istio.Object{Namespace: g.Namespace, Name: g.Name}] = given
	}
}

// workload reads a Pod, or what makes pods.
func (r *reader) readWorkload(o *object) {
	meta, pod := o.Metadata, podSpec{}
	switch o.Kind {
	case "Pod":
		if !o.decodeSpec(&pod) {
			return
		}
		meta.Name = ownerName(&meta)
	case "CronJob":
		var spec cronJobSpec
		if !o.decodeSpec(&spec) {
			return
		}
		t := spec.JobTemplate.Spec.Template
		meta.Labels, meta.Annotations, pod = t.Metadata.Labels, t.Metadata.Annotations, t.Spec
	default:
		var spec workloadSpec
		if !o.decodeSpec(&spec) {
			return
		}
		meta.Name = ownerName(&meta)
		meta.Labels, meta.Annotations, pod = spec.Template.Metadata.Labels, spec.Template.Metadata.Annotations,
			spec.Template.Spec
	}
	if strings.Contains(meta.Annotations[annotationInjectTemplates], "gateway") && len(meta.Labels) > 0 {
		r.set.mesh.classicGatewaySelectors = append(r.set.mesh.classicGatewaySelectors, meta.Labels)
	}
	for _, c := range slices.Concat(pod.Containers, pod.InitContainers) {
		for _, p := range c.Ports.elements() {
			if name := p.stringField("name"); name != "" && p.get("containerPort") != nil {
				at, to := portKey{workloadObject(meta.Namespace, meta.Name), name}, p.get("containerPort").text
				if other, again := r.set.mesh.portMappings[at]; again && other != to {
					to = "" // not known
				}
				r.set.mesh.portMappings[at] = to
			}
		}
	}
	r.set.mesh.workloads = append(r.set.mesh.workloads, parsedWorkload{
		istio.Workload{
			Namespace: meta.Namespace, Name: meta.Name, Labels: meta.Labels,
			ServiceAccount: cmp.Or(pod.ServiceAccountName, pod.ServiceAccount, "default"),
		}, o.place, meta.Annotations, pod, len(o.Metadata.OwnerReferences) > 0,
	})
	r.set.mesh.callers.addCaller(o, r.set.mesh.workloads[len(r.set.mesh.workloads)-1])
}

// ownerOf is the name of the Deployment, StatefulSet and so on that a pod or ReplicaSet belongs to, or its own. The pods of one
// owner are one workload.
func ownerName(meta *objectMeta) string {
	if len(meta.OwnerReferences) == 0 {
		return meta.Name
	}
	owner := meta.OwnerReferences[0]
	if hash := meta.Labels[labelTemplateHash]; owner.Kind == "ReplicaSet" && hash != "" {
		return strings.TrimSuffix(owner.Name, "-"+hash)
	}
	return owner.Name
}

// placeMesh finds out which waypoint serves whom, when all namespaces are known.
func (r *reader) resolveMesh() {
	m := &r.set.Mesh
	m.RootNamespace = r.set.RootNamespace()
	// Whoever gives namespaces, services and gateways gives what there is; who gives less, a part of it.
	m.Partial = len(r.set.mesh.namespaces) == 0 || len(r.set.mesh.services) == 0 || len(m.Gateways) == 0 ||
		len(r.set.InvalidObjects) > 0
	for name := range r.set.mesh.conflictingNamespaces {
		delete(r.set.mesh.namespaces, name)
	}
	r.resolveServices()
	r.resolveWorkloads()
	r.set.mesh.services, r.set.mesh.workloads = nil, nil
}

func workloadObject(namespace, name string) istio.Object {
	return istio.Object{Kind: "Workload", Namespace: namespace, Name: name}
}

// PodPort is the port on which the pods of a workload are dialled for a Service's port; 0 if that is not known.
func (s *Set) PodPort(service istio.Object, port uint16, w *istio.Workload) uint16 {
	to, ok := s.mesh.portMappings[portKey{service, strconv.Itoa(int(port))}]
	if !ok {
		return port // the same
	}
	if name, ok := s.mesh.portMappings[portKey{workloadObject(w.Namespace, w.Name), to}]; ok {
		to = name
	}
	n, err := strconv.ParseUint(to, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}

// ServicePort is the port of a Service that leads to a port of its pods; 0 if the input tells of none.
func (s *Set) ServicePort(service istio.Object, podPort uint16) uint16 {
	svc := s.findService(service)
	if svc == nil {
		return 0
	}
	for _, port := range svc.Ports {
		if s.PodPort(service, port.Number, &istio.Workload{}) == podPort {
			return port.Number
		}
	}
	for _, w := range s.WorkloadsWithLabels(service.Namespace, svc.Selector) { // which give ports names
		for _, port := range svc.Ports {
			if s.PodPort(service, port.Number, w) == podPort {
				return port.Number
			}
		}
	}
	return 0
}

// IngressUsesWaypoint tells whether ingress gateways send what is for a Service through its waypoint. They do not unless a label says so.
func (s *Set) IngressUsesWaypoint(service istio.Object) bool {
	value, own := s.mesh.ingressUseWaypoint[service]
	if !own {
		value = s.mesh.namespaces[service.Namespace][labelIngressUseWaypoint]
	}
	uses, err := strconv.ParseBool(value)
	return err == nil && uses
}

// ModeIn is how pods of a namespace take part in the mesh if nothing of their own says otherwise.
func (s *Set) NamespaceMode(namespace string) istio.Mode {
	return s.mesh.dataplaneMode(&parsedWorkload{Workload: istio.Workload{Namespace: namespace}})
}

// WaypointIn is the waypoint of Services of a namespace that name none themselves; known is false if the input does not have the namespace.
func (s *Set) NamespaceWaypoint(namespace string) (waypoint *istio.Object, known bool) {
	return s.mesh.resolveWaypoint(namespace, nil), s.mesh.hasNamespace(namespace)
}

func (m *meshState) resolveWaypoint(namespace string, own labels) *istio.Object {
	from := own
	if _, ok := own[labelUseWaypoint]; !ok {
		from = m.namespaces[namespace]
	}
	name := from[labelUseWaypoint]
	if name == "" || name == "none" {
		return nil
	}
	return &istio.Object{
		Group: "gateway.networking.k8s.io", Kind: "Gateway",
		Namespace: cmp.Or(from[labelUseWaypointNS], namespace), Name: name,
	}
}

// mode tells sidecars by the container, or by what the injector goes by. A pod with a sidecar is left alone by ztunnel.
func (m *meshState) dataplaneMode(w *parsedWorkload) istio.Mode {
	ns := m.namespaces[w.Namespace]
	for _, c := range slices.Concat(w.pod.Containers, w.pod.InitContainers) {
		if c.Name == "istio-proxy" {
			return istio.HasSidecar
		}
	}
	if w.pod.HostNetwork {
		return istio.NotInMesh
	}
	inject := cmp.Or(w.Labels[labelInject], w.annotations[labelInject])
	ambient := cmp.Or(w.Labels[labelDataplaneMode], ns[labelDataplaneMode]) == "ambient"
	switch {
	case ns[labelInjection] == "disabled": // the injector is not called, whatever the pod says
	case inject == "true", inject != "false" && w.Labels[labelRevision] != "":
		return istio.HasSidecar
	case inject != "false" &&
		(ns[labelInjection] == "enabled" || ns[labelInjection] == "" && ns[labelRevision] != "" && !ambient):
		return istio.HasSidecar
	}
	switch {
	case ambient:
		return istio.Ambient
	case !m.hasNamespace(w.Namespace) && inject != "false" && w.Labels[labelDataplaneMode] == "":
		return istio.ModeUnknown
	}
	return istio.NotInMesh
}

// knows tells whether the input has a namespace, without whose labels much is open.
func (m *meshState) hasNamespace(namespace string) bool {
	_, ok := m.namespaces[namespace]
	return ok
}
