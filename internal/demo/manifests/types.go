package manifests

// The parts of the Kubernetes API that the demo reads. Fields of type inert are accepted and have no effect here.

// head is the part that all documents share; the rest is in spec.
type head struct {
	APIVersion string     `json:"apiVersion"`
	Kind       string     `json:"kind"`
	Metadata   objectMeta `json:"metadata"`
	Spec       rawJSON    `json:"spec"`
	Status     inert      `json:"status"`

	AutomountServiceAccountToken inert `json:"automountServiceAccountToken"` // of a ServiceAccount
}

type rawJSON []byte

func (r *rawJSON) UnmarshalJSON(b []byte) error {
	*r = append((*r)[:0], b...)
	return nil
}

type objectMeta struct {
	Name        string            `json:"name"`
	Namespace   string            `json:"namespace"`
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`

	// What an API server adds.
	UID               inert `json:"uid"`
	ResourceVersion   inert `json:"resourceVersion"`
	Generation        inert `json:"generation"`
	CreationTimestamp inert `json:"creationTimestamp"`
	ManagedFields     inert `json:"managedFields"`
	SelfLink          inert `json:"selfLink"`
	OwnerReferences   inert `json:"ownerReferences"`
	Finalizers        inert `json:"finalizers"`
	GenerateName      inert `json:"generateName"`
}

type namespaceSpec struct {
	Finalizers inert `json:"finalizers"`
}

type serviceSpec struct {
	ClusterIP string            `json:"clusterIP"`
	Type      string            `json:"type"`
	Selector  map[string]string `json:"selector"`
	Ports     []servicePort     `json:"ports"`

	// How traffic comes from outside of the mesh, and what kube-proxy does with it; a waypoint balances by itself.
	SessionAffinity               inert `json:"sessionAffinity"`
	SessionAffinityConfig         inert `json:"sessionAffinityConfig"`
	IPFamilyPolicy                inert `json:"ipFamilyPolicy"`
	IPFamilies                    inert `json:"ipFamilies"`
	ClusterIPs                    inert `json:"clusterIPs"`
	ExternalIPs                   inert `json:"externalIPs"`
	ExternalName                  inert `json:"externalName"`
	ExternalTrafficPolicy         inert `json:"externalTrafficPolicy"`
	InternalTrafficPolicy         inert `json:"internalTrafficPolicy"`
	TrafficDistribution           inert `json:"trafficDistribution"`
	HealthCheckNodePort           inert `json:"healthCheckNodePort"`
	PublishNotReadyAddresses      inert `json:"publishNotReadyAddresses"`
	LoadBalancerIP                inert `json:"loadBalancerIP"`
	LoadBalancerClass             inert `json:"loadBalancerClass"`
	LoadBalancerSourceRanges      inert `json:"loadBalancerSourceRanges"`
	AllocateLoadBalancerNodePorts inert `json:"allocateLoadBalancerNodePorts"`
}

type servicePort struct {
	Name        string      `json:"name"`
	Protocol    string      `json:"protocol"`
	AppProtocol string      `json:"appProtocol"`
	Port        uint16      `json:"port"`
	TargetPort  intOrString `json:"targetPort"`
	NodePort    inert       `json:"nodePort"`
}

// deploymentSpec is that of a StatefulSet, DaemonSet or ReplicaSet, too.
type deploymentSpec struct {
	Replicas *int          `json:"replicas"`
	Selector labelSelector `json:"selector"`
	Template podTemplate   `json:"template"`

	Strategy             inert `json:"strategy"`
	RevisionHistoryLimit inert `json:"revisionHistoryLimit"`

	Paused                  inert `json:"paused"`
	MinReadySeconds         inert `json:"minReadySeconds"`
	ProgressDeadlineSeconds inert `json:"progressDeadlineSeconds"`
	ServiceName             inert `json:"serviceName"`
	UpdateStrategy          inert `json:"updateStrategy"`
	PodManagementPolicy     inert `json:"podManagementPolicy"`
	VolumeClaimTemplates    inert `json:"volumeClaimTemplates"`
	VolumeClaimRetention    inert `json:"persistentVolumeClaimRetentionPolicy"`
	Ordinals                inert `json:"ordinals"`
}

type labelSelector struct {
	MatchLabels map[string]string `json:"matchLabels"`
}

type podTemplate struct {
	Metadata objectMeta `json:"metadata"`
	Spec     podSpec    `json:"spec"`
}

type podSpec struct {
	ServiceAccountName string      `json:"serviceAccountName"`
	ServiceAccount     string      `json:"serviceAccount"` // the old name of the same
	Containers         []container `json:"containers"`

	// How a real pod would be run and scheduled.
	TerminationGracePeriodSeconds inert `json:"terminationGracePeriodSeconds"`
	Volumes                       inert `json:"volumes"`
	NodeSelector                  inert `json:"nodeSelector"`
	Tolerations                   inert `json:"tolerations"`
	Affinity                      inert `json:"affinity"`
	SecurityContext               inert `json:"securityContext"`
	RestartPolicy                 inert `json:"restartPolicy"`
	DNSPolicy                     inert `json:"dnsPolicy"`
	DNSConfig                     inert `json:"dnsConfig"`
	InitContainers                inert `json:"initContainers"`
	EphemeralContainers           inert `json:"ephemeralContainers"`
	ImagePullSecrets              inert `json:"imagePullSecrets"`
	AutomountServiceAccountToken  inert `json:"automountServiceAccountToken"`
	ActiveDeadlineSeconds         inert `json:"activeDeadlineSeconds"`
	NodeName                      inert `json:"nodeName"`
	SchedulerName                 inert `json:"schedulerName"`
	SchedulingGates               inert `json:"schedulingGates"`
	TopologySpreadConstraints     inert `json:"topologySpreadConstraints"`
	PriorityClassName             inert `json:"priorityClassName"`
	Priority                      inert `json:"priority"`
	PreemptionPolicy              inert `json:"preemptionPolicy"`
	RuntimeClassName              inert `json:"runtimeClassName"`
	ReadinessGates                inert `json:"readinessGates"`
	EnableServiceLinks            inert `json:"enableServiceLinks"`
	ShareProcessNamespace         inert `json:"shareProcessNamespace"`
	HostAliases                   inert `json:"hostAliases"`
	HostUsers                     inert `json:"hostUsers"`
	Hostname                      inert `json:"hostname"`
	Subdomain                     inert `json:"subdomain"`
	SetHostnameAsFQDN             inert `json:"setHostnameAsFQDN"`
	Overhead                      inert `json:"overhead"`
	Resources                     inert `json:"resources"`
	ResourceClaims                inert `json:"resourceClaims"`
	OS                            inert `json:"os"`
}

type container struct {
	Name  string          `json:"name"`
	Ports []containerPort `json:"ports"`

	// What a real container would run: the demo runs its own program.
	Image           inert `json:"image"`
	ImagePullPolicy inert `json:"imagePullPolicy"`
	Command         inert `json:"command"`
	Args            inert `json:"args"`
	Env             inert `json:"env"`
	Resources       inert `json:"resources"`
	VolumeMounts    inert `json:"volumeMounts"`
	LivenessProbe   inert `json:"livenessProbe"`
	ReadinessProbe  inert `json:"readinessProbe"`
	StartupProbe    inert `json:"startupProbe"`
	SecurityContext inert `json:"securityContext"`
	EnvFrom         inert `json:"envFrom"`
	Lifecycle       inert `json:"lifecycle"`
	ResizePolicy    inert `json:"resizePolicy"`
	RestartPolicy   inert `json:"restartPolicy"`
	VolumeDevices   inert `json:"volumeDevices"`
	WorkingDir      inert `json:"workingDir"`
	Stdin           inert `json:"stdin"`
	StdinOnce       inert `json:"stdinOnce"`
	TTY             inert `json:"tty"`
	MessagePath     inert `json:"terminationMessagePath"`
	MessagePolicy   inert `json:"terminationMessagePolicy"`
}

type containerPort struct {
	Name          string `json:"name"`
	ContainerPort uint16 `json:"containerPort"`
	Protocol      string `json:"protocol"`
	HostPort      inert  `json:"hostPort"`
	HostIP        inert  `json:"hostIP"`
}

type gatewaySpec struct {
	GatewayClassName string            `json:"gatewayClassName"`
	Listeners        []gatewayListener `json:"listeners"`
}

type gatewayListener struct {
	Name     string `json:"name"`
	Port     uint16 `json:"port"`
	Protocol string `json:"protocol"`

	AllowedRoutes inert `json:"allowedRoutes"` // mesh routes have Services as parents
}
