package manifest

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

const labelTemplateHash = "pod-template-hash"

type labels = map[string]string

// A resources holds what istio.Mesh has no fields for. Services and workloads wait
// here until all files have been read, because they depend on their Namespace.
type resources struct {
	// controllerSelectors holds the selector of each controller, by NAMESPACE/NAME.
	controllerSelectors map[string]labels

	namespaceLabels    map[string]labels
	conflicts          map[string]bool // defined with different labels
	services           []parsedService
	workloads          []parsedWorkload
	targetPortMappings map[portResolutionKey]string
	// ingressLabels holds the labels of each Service that has
	// istio.io/ingress-use-waypoint.
	ingressLabels            map[istio.Object]labels
	serviceAddresses         map[istio.Object]netip.Addr
	serviceIPs               map[istio.Object]serviceIPs
	gatewaySelectors         []labels // pod labels of classic gateways
	serviceEntryHosts        map[istio.Object][]string
	unproxiedPorts           map[portResolutionKey]bool
	sniffedPorts             map[portResolutionKey]bool
	tlsPortNumbers           map[uint16]bool                     // see Set.IsTLSPortNumber
	mayHavePods              map[istio.Object]bool               // by workload; see Set.LacksPods
	unlabeledNamespaces      map[string]bool                     // see Set.MayBeLabeled
	otherUnlabeledNamespaces map[string]bool                     // see Set.MayBeLabeledToo
	waypointLabels           map[istio.Object]string             // a Service's own istio.io/use-waypoint
	hasFinalLabels           map[string]bool                     // by ObjectName
	allowedRoutes            map[istio.Object]mesh.AllowedRoutes // by Gateway
	rejectingWaypoints       map[istio.Object]*istio.Object      // by Service
	canaryWaypoints          map[istio.Object]*istio.Object      // by Service
	objectErrors             map[istio.Object]*Error             // see Set.InvalidObjects
	trafficPeers             nameIndex
	podLabelsByGateway       map[istio.Object]labels         // labels that a Gateway's pods inherit
	listeners                map[istio.Object][]Listener     // by Gateway
	locations                map[istio.Object]SourceLocation // see Set.LocationOf
	waypointSources          *waypointSources
	classicGateways          []classicGateway
	entrances                map[istio.Object][]Entrance // by Gateway of either API
	opaqueRoutes             []*mesh.Route
	settings                 map[istio.Object]map[string]string // see Set.Settings
}

// A portResolutionKey identifies a port number of a Service, which maps to its
// targetPort, or a port name of a workload, which maps to its number.
type portResolutionKey struct {
	workloadOrService istio.Object
	portNameOrNumber  string
}

type parsedService struct {
	istio.Service
	location    SourceLocation
	labels      labels
	targetPorts map[string]string // by Service port, as written
}

type parsedWorkload struct {
	istio.Workload
	location           SourceLocation
	template           PodTemplate
	hasOwnerReferences bool
}

func (r *manifestReader) readNamespace(o *kubeObject) {
	if !o.decodeSpec(&namespaceSpec{}) {
		return
	}
	if r.checkNamespaceConsistent(o) {
		r.set.resources.namespaceLabels[o.Metadata.Name] = o.Metadata.Labels
	}
	// A Namespace that was read from a cluster has all of its labels.
	if len(meshRelevantNamespaceLabels(o.Metadata.Labels)) == 0 &&
		o.root.memberValue("metadata").memberValue("uid") == nil {
		r.set.resources.unlabeledNamespaces[o.Metadata.Name] = true
	}
	r.readUnknownSettings(o)
}

func (r *manifestReader) readService(o *kubeObject) {
	var spec serviceSpec
	if !o.decodeSpec(&spec) {
		return
	}
	s := istio.Service{
		Object:   istio.Object{Kind: "Service", Namespace: o.Metadata.Namespace, Name: o.Metadata.Name},
		Selector: spec.Selector,
		Headless: spec.ClusterIP == "None",
	}
	r.readUnknownSettings(o)
	to := map[string]string{}
	for _, p := range spec.Ports {
		if p.Protocol == "UDP" { // mesh proxies do not handle UDP
			continue
		}
		r.addPort(o, &s, p.Port, cmp.Or(p.AppProtocol, p.Name))
		if p.TargetPort != nil && p.TargetPort.scalarText != "" {
			to[strconv.Itoa(int(p.Port))] = p.TargetPort.scalarText
		}
	}
	r.set.resources.serviceIPs[s.Object] = readServiceIPs(o.Spec)
	if ip, err := netip.ParseAddr(spec.ClusterIP); err == nil { // otherwise it has no cluster IP
		r.set.resources.serviceAddresses[s.Object] = ip
	}
	r.set.resources.services = append(r.set.resources.services, parsedService{s, o.location, o.Metadata.Labels, to})
}

func (r *manifestReader) readServiceEntry(o *kubeObject) {
	spec := &networkingv1.ServiceEntry{}
	before := len(o.errs)
	o.decodeProto("spec", o.Spec, spec, false)
	if len(o.errs) > before {
		return
	}
	s := istio.Service{
		Object: istio.Object{
			Group:     "networking.istio.io",
			Kind:      "ServiceEntry",
			Namespace: o.Metadata.Namespace,
			Name:      o.Metadata.Name,
		},
		Selector: spec.GetWorkloadSelector().GetLabels(),
	}
	r.set.resources.trafficPeers.addServiceEntryHosts(s.Object, spec.GetHosts())
	r.set.resources.serviceEntryHosts[s.Object] = spec.GetHosts()
	for _, a := range spec.GetAddresses() {
		// Otherwise it is a CIDR range.
		ip, err := netip.ParseAddr(a)
		if err == nil && !r.set.resources.serviceAddresses[s.Object].IsValid() {
			r.set.resources.serviceAddresses[s.Object] = ip
		}
	}
	r.readUnknownSettings(o)
	to := map[string]string{}
	for _, p := range spec.GetPorts() {
		number := uint16(p.GetNumber()) // an out-of-range port matches no request
		r.addPort(o, &s, number, p.GetProtocol())
		if p.GetTargetPort() != 0 {
			to[strconv.Itoa(int(number))] = strconv.Itoa(int(p.GetTargetPort()))
		}
	}
	r.set.resources.services = append(r.set.resources.services, parsedService{s, o.location, o.Metadata.Labels, to})
}

// addPort adds a port of o to s. A port whose protocol is sniffed counts as HTTP.
func (r *manifestReader) addPort(o *kubeObject, s *istio.Service, number uint16, declared string) {
	protocol := mesh.PortProtocol(number, "", declared)
	if s.Kind == "ServiceEntry" {
		protocol = mesh.PortProtocol(0, "", declared)
	}
	s.Ports = append(s.Ports, istio.Port{
		Number:    number,
		HTTP:      protocol != mesh.TCP,
		LikelyTCP: protocol == mesh.Sniffed && mesh.IsLikelyTCP(number, declared),
	})
	key := portResolutionKey{s.Object, strconv.Itoa(int(number))}
	if protocol == mesh.Sniffed {
		r.set.resources.sniffedPorts[key] = true
	}
	if mesh.IsTLS(declared) {
		r.set.resources.tlsPortNumbers[number] = true
	}
	prefix, _, _ := strings.Cut(declared, "-")
	if strings.EqualFold(prefix, "udp") || o.Spec.stringField("type") == "ExternalName" {
		r.set.resources.unproxiedPorts[key] = true
	}
}

// IsUnproxied reports whether istiod leaves a port of service out of a waypoint's
// configuration, because it is declared as UDP or belongs to an ExternalName.
func (s *Set) IsUnproxied(service istio.Object, port uint16) bool {
	return s.resources.unproxiedPorts[portResolutionKey{service, strconv.Itoa(int(port))}]
}

// IsSniffed reports whether a port of service declares no protocol, so that it
// can carry both HTTP and TCP.
func (s *Set) IsSniffed(service istio.Object, port uint16) bool {
	return s.resources.sniffedPorts[portResolutionKey{service, strconv.Itoa(int(port))}]
}

// IsTLSPortNumber reports whether any Service or ServiceEntry declares port as TLS.
// A waypoint then looks for TLS on that port of all of its Services.
func (s *Set) IsTLSPortNumber(port uint16) bool { return s.resources.tlsPortNumbers[port] }

// LacksPods reports whether the input shows that service has no pods: its workloads
// are scaled to zero, or the input appears complete and has none.
func (s *Set) LacksPods(service istio.Object) bool {
	found := s.Service(service)
	if found == nil || len(found.Selector) == 0 {
		return false
	}
	workloads := s.WorkloadsWithLabels(service.Namespace, found.Selector)
	if len(workloads) == 0 {
		return s.AppearsComplete(KindWorkload, service.Namespace)
	}
	return !slices.ContainsFunc(workloads, func(w *istio.Workload) bool {
		return s.resources.mayHavePods[workloadObject(w.Namespace, w.Name)]
	})
}

func (r *manifestReader) readGateway(o *kubeObject) {
	var spec gatewaySpec
	if !o.decodeSpec(&spec) {
		return
	}
	g := istio.Gateway{
		Namespace:      o.Metadata.Namespace,
		Name:           o.Metadata.Name,
		Class:          spec.GatewayClassName,
		For:            o.Metadata.Labels[mesh.LabelWaypointFor],
		ServiceAccount: o.Metadata.Annotations["gateway.istio.io/service-account"],
	}
	if !r.checkDuplicate(o, func(first int) bool {
		return first < len(r.set.Mesh.Gateways) && r.set.Mesh.Gateways[first] == g
	}) {
		r.set.Mesh.Gateways = append(r.set.Mesh.Gateways, g)
		key := istio.Object{Namespace: g.Namespace, Name: g.Name}
		r.set.resources.allowedRoutes[key] = allowedRoutes(o.Spec)
		r.set.resources.listeners[key] = listenersOf(o.Spec)
		given := o.Metadata.Labels
		if own := o.Spec.memberValue("infrastructure").memberValue("labels"); own != nil {
			given = stringMap(own)
		}
		r.set.resources.podLabelsByGateway[key] = given
		r.set.resources.locations[istio.Object{Kind: "Gateway", Namespace: g.Namespace, Name: g.Name}] = o.location
	}
}

// readWorkload reads a Pod or a pod controller such as a Deployment.
func (r *manifestReader) readWorkload(o *kubeObject) {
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
		meta.Labels = t.Metadata.Labels
		meta.Annotations = t.Metadata.Annotations
		pod = t.Spec
	default:
		var spec workloadSpec
		if !o.decodeSpec(&spec) {
			return
		}
		meta.Name = ownerName(&meta)
		r.recordSelector(o.Kind, meta.Namespace+"/"+meta.Name, o.Spec)
		meta.Labels = spec.Template.Metadata.Labels
		meta.Annotations = spec.Template.Metadata.Annotations
		pod = spec.Template.Spec
	}
	if strings.Contains(meta.Annotations[annotationInjectTemplates], "gateway") && len(meta.Labels) > 0 {
		r.set.resources.gatewaySelectors = append(r.set.resources.gatewaySelectors, meta.Labels)
	}
	replicas := o.Spec.memberValue("replicas")
	if replicas == nil || replicas.scalarText != "0" {
		r.set.resources.mayHavePods[workloadObject(meta.Namespace, meta.Name)] = true
	}
	template := PodTemplate{Kind: o.Kind, Annotations: meta.Annotations, HostNetwork: pod.HostNetwork}
	for _, c := range slices.Concat(pod.Containers, pod.InitContainers) {
		template.HasProxy = template.HasProxy || c.Name == "istio-proxy"
		for _, p := range c.Ports.elements() {
			if name := p.stringField("name"); name != "" && p.memberValue("containerPort") != nil {
				at := portResolutionKey{workloadObject(meta.Namespace, meta.Name), name}
				to := p.memberValue("containerPort").scalarText
				if other, again := r.set.resources.targetPortMappings[at]; again && other != to {
					to = "" // ambiguous
				}
				r.set.resources.targetPortMappings[at] = to
			}
		}
	}
	r.set.resources.workloads = append(r.set.resources.workloads, parsedWorkload{
		istio.Workload{
			Namespace:      meta.Namespace,
			Name:           meta.Name,
			Labels:         meta.Labels,
			ServiceAccount: cmp.Or(pod.ServiceAccountName, pod.ServiceAccount, "default"),
		}, o.location, template, len(o.Metadata.OwnerReferences) > 0,
	})
	r.set.resources.trafficPeers.addPodOrCronJob(o, r.set.resources.workloads[len(r.set.resources.workloads)-1])
}

// ownerName returns the name of the controller, such as a Deployment or
// StatefulSet, that owns a pod or ReplicaSet. It returns the object's own name
// if there is no owner. All pods of one owner are treated as one workload.
func ownerName(meta *objectMeta) string {
	if len(meta.OwnerReferences) == 0 {
		return meta.Name
	}
	owner := meta.OwnerReferences[0]
	hash := cmp.Or(meta.Labels[labelTemplateHash], meta.Labels[LabelRolloutHash])
	if owner.Kind == "ReplicaSet" && hash != "" {
		return strings.TrimSuffix(owner.Name, "-"+hash)
	}
	return owner.Name
}

// resolveWaypoints determines the waypoint of each Service and workload. It is
// called after all namespaces have been read.
func (r *manifestReader) resolveWaypoints() {
	m := &r.set.Mesh
	m.RootNamespace = r.set.RootNamespace()
	r.set.coverage = r.options.Coverage
	r.set.givenTrustDomains = r.options.TrustDomains
	for name := range r.set.resources.conflicts {
		delete(r.set.resources.namespaceLabels, name)
	}
	r.resolveServices()
	r.addDistinctWorkloadsToMesh()
	r.set.HasAllAuthentications = (len(m.Services) > 0 && len(m.Workloads) > 0 &&
		len(r.set.resources.namespaceLabels) > 0) || r.set.IsComplete("RequestAuthentication", "")
	r.findCompleteKinds()
	r.recordRepeatedHosts()
	r.recordUnplacedPolicies()
	r.findUnlabeledNamespaces()
	r.set.resources.services = nil
	r.set.resources.workloads = nil
}

func workloadObject(namespace, name string) istio.Object {
	return istio.Object{Kind: "Workload", Namespace: namespace, Name: name}
}

// PodPort returns the port on the pods of w to which the given Service port
// routes. It returns 0 if that port is unknown.
func (s *Set) PodPort(service istio.Object, port uint16, w *istio.Workload) uint16 {
	to, ok := s.resources.targetPortMappings[portResolutionKey{service, strconv.Itoa(int(port))}]
	if !ok {
		return port // targetPort defaults to port
	}
	if name, ok := s.resources.targetPortMappings[portResolutionKey{workloadObject(w.Namespace, w.Name), to}]; ok {
		to = name
	}
	n, err := strconv.ParseUint(to, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(n)
}

// ServicePort returns the port of service that routes to podPort, or 0 if the
// input shows no such port.
func (s *Set) ServicePort(service istio.Object, podPort uint16) uint16 {
	svc := s.Service(service)
	if svc == nil {
		return 0
	}
	for _, port := range svc.Ports {
		if s.PodPort(service, port.Number, &istio.Workload{}) == podPort {
			return port.Number
		}
	}
	// The workloads resolve named ports.
	for _, w := range s.WorkloadsWithLabels(service.Namespace, svc.Selector) {
		for _, port := range svc.Ports {
			if s.PodPort(service, port.Number, w) == podPort {
				return port.Number
			}
		}
	}
	return 0
}

// IngressUsesWaypoint reports whether ingress gateways send traffic for service
// through its waypoint.
func (s *Set) IngressUsesWaypoint(service istio.Object) bool {
	r := &s.resources
	return mesh.IngressUsesWaypoint(r.ingressLabels[service], r.namespaceLabels[service.Namespace])
}

// MayLackIngressLabel reports whether [Set.IngressUsesWaypoint] depends on labels
// of the Namespace that the input does not show.
func (s *Set) MayLackIngressLabel(service istio.Object) bool {
	return s.resources.ingressLabels[service] == nil && !s.resources.hasNamespace(service.Namespace)
}

// DataplaneMode returns the data plane mode of the pods in namespace that do
// not override it.
func (s *Set) DataplaneMode(namespace string) istio.Mode {
	return s.resources.dataplaneMode(&parsedWorkload{Workload: istio.Workload{Namespace: namespace}})
}

// NamespaceWaypoint returns the waypoint of the Services in namespace that do
// not specify their own. The result known is false if the Namespace is not in
// the input.
func (s *Set) NamespaceWaypoint(namespace string) (waypoint *istio.Object, known bool) {
	return s.resources.resolveWaypoint(namespace, nil), s.resources.hasNamespace(namespace)
}

// resolveWaypoint returns the waypoint of an object in namespace that has the
// labels own, or nil if it has none.
func (r *resources) resolveWaypoint(namespace string, own labels) *istio.Object {
	if waypoint := r.labeledWaypoint(namespace, own); !r.waypointRejects(waypoint, namespace) {
		return waypoint
	}
	return nil
}

// BelongsToWaypoint reports whether own are the labels of a waypoint's Service or
// pods. Istiod never gives these a waypoint, whatever their Namespace says.
func BelongsToWaypoint(own labels) bool {
	return own["gateway.istio.io/managed"] == "istio.io-mesh-controller"
}

func (r *resources) labeledWaypoint(namespace string, own labels) *istio.Object {
	at, name := mesh.Waypoint(namespace, own, r.namespaceLabels[namespace])
	if name == "" || BelongsToWaypoint(own) {
		return nil
	}
	return new(GatewayObject(at, name))
}

// dataplaneMode returns the data plane mode of w. It is unknown if it depends on
// the labels of a Namespace that is not in the input.
func (r *resources) dataplaneMode(w *parsedWorkload) istio.Mode {
	mode := w.template.Mode(w.Labels, r.namespaceLabels[w.Namespace])
	if mode == istio.NotInMesh && !r.hasNamespace(w.Namespace) && w.Labels[mesh.LabelDataplaneMode] == "" &&
		w.template.Mode(w.Labels, EnrollmentLabels(istio.HasSidecar)) == istio.HasSidecar {
		return istio.ModeUnknown
	}
	return mode
}

// hasNamespace reports whether the input defines the Namespace. If it does not,
// the settings that depend on the Namespace's labels are unknown.
func (r *resources) hasNamespace(namespace string) bool {
	_, ok := r.namespaceLabels[namespace]
	return ok
}
