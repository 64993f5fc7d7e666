package runner

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
)

// mirrorPodAnnotation marks a pod whose process the runner neither starts nor
// stops. The runner only reports the pod's status, with the node's address. A
// kubelet represents its static pods in the same way.
const mirrorPodAnnotation = corev1.MirrorPodAnnotationKey

// A Runner simulates the kubelet of one node: it runs the containers of pods as
// local processes. Set the exported fields and then call Run once.
type Runner struct {
	Client kubernetes.Interface
	// NodeName is the name of the node. Every unscheduled pod is bound to it.
	NodeName string
	Network  *Network
	// StateDir is the directory for root file systems, volumes and logs. It
	// must be on a file system that supports bind mounts.
	StateDir string
	// Images holds the available images, keyed by the exact value of a
	// container's image field.
	Images map[string]Image
	// ExtraHostsEntries holds additional lines for each pod's /etc/hosts.
	ExtraHostsEntries string
	// Nameserver is the DNS server for pods, which get the same search domains
	// as from a kubelet. If it is the zero value, pods have no DNS.
	Nameserver netip.Addr
	// ContainerEnv holds environment variables for all containers, such as
	// those with which a kubelet announces the API server's address.
	ContainerEnv []string
	// AttachPodNetwork, if non-nil, does the work of a CNI plugin and a node
	// proxy. It is called after a pod has its network and before its containers
	// start, and is retried until it succeeds. The returned detach function is
	// called after the containers have exited.
	AttachPodNetwork func(context.Context, *corev1.Pod, *Sandbox) (detach func(), err error)
	Logf             func(format string, args ...any)

	imagesMu sync.Mutex // guards Images while Run is running

	mu   sync.Mutex
	pods map[types.UID]*pod
	// lastContainerExitByPod holds the last exit of each pod's first container,
	// keyed by namespace/name.
	lastContainerExitByPod map[string]ContainerExit
	wg                     sync.WaitGroup
}

// A ContainerExit describes how a container's process exited.
type ContainerExit struct {
	Code int // 128+n for signal n
	// SignaledAt is when the process was sent SIGTERM because its pod was
	// deleted. It is zero if the process exited for another reason.
	SignaledAt       time.Time
	ShutdownDuration time.Duration // from SignaledAt to the exit
}

// Run registers the node and runs its pods until ctx is done. It then kills the
// remaining processes.
func (r *Runner) Run(ctx context.Context) error {
	r.mu.Lock()
	r.pods = map[types.UID]*pod{}
	r.lastContainerExitByPod = map[string]ContainerExit{}
	r.mu.Unlock()
	defer r.wg.Wait()

	port, err := r.serveKubelet(ctx)
	if err != nil {
		return err
	}
	if err := r.registerNode(ctx, port); err != nil {
		return fmt.Errorf("registering node %s: %w", r.NodeName, err)
	}
	pods := cache.NewListWatchFromClient(r.Client.CoreV1().RESTClient(), "pods", corev1.NamespaceAll,
		fields.Everything())
	informer := cache.NewSharedInformer(pods, &corev1.Pod{}, 0)
	if _, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(o any) { r.onPodChanged(ctx, o) },
		UpdateFunc: func(_, o any) { r.onPodChanged(ctx, o) },
		DeleteFunc: func(o any) { r.onPodDeleted(o) },
	}); err != nil {
		return err
	}
	informer.RunWithContext(ctx)
	return nil
}

// LastContainerExit returns the last exit of a pod's first container, even if
// the pod has been deleted. It returns false if that container has never
// exited.
func (r *Runner) LastContainerExit(namespace, name string) (ContainerExit, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e, ok := r.lastContainerExitByPod[namespace+"/"+name]
	return e, ok
}

// LogPath returns the path of the file that holds the output of a pod's
// containers. The file outlives the pod.
func (r *Runner) LogPath(namespace, name string) string {
	return filepath.Join(r.StateDir, "logs", namespace+"_"+name+".log")
}

// Sandbox returns the network namespace of a running pod.
func (r *Runner) Sandbox(namespace, name string) (*Sandbox, error) {
	p := r.findPod(namespace, name)
	if p == nil {
		return nil, fmt.Errorf("pod %s/%s is not running on this node", namespace, name)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sandbox == nil {
		return nil, fmt.Errorf("pod %s/%s has no network yet", namespace, name)
	}
	return p.sandbox, nil
}

// CrashPodContainer simulates a crash by killing the process of a pod's first
// container. The container is then restarted according to the pod's restart
// policy.
func (r *Runner) CrashPodContainer(namespace, name string) error {
	p := r.findPod(namespace, name)
	if p == nil {
		return fmt.Errorf("pod %s/%s is not running on this node", namespace, name)
	}
	return p.containers[0].killProcess()
}

func (r *Runner) findPod(namespace, name string) *pod {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.pods {
		if p.namespace == namespace && p.name == name {
			return p
		}
	}
	return nil
}

func (r *Runner) registerNode(ctx context.Context, kubeletPort int) error {
	node, err := r.Client.CoreV1().Nodes().Create(ctx, &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: r.NodeName, Labels: map[string]string{corev1.LabelHostname: r.NodeName}},
	}, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	node.Status = corev1.NodeStatus{
		Capacity:    nodeAllocatable,
		Allocatable: nodeAllocatable,
		Conditions: []corev1.NodeCondition{{
			Type:               corev1.NodeReady,
			Status:             corev1.ConditionTrue,
			Reason:             "KubeletReady",
			LastHeartbeatTime:  metav1.Now(),
			LastTransitionTime: metav1.Now(),
		}},
		Addresses: []corev1.NodeAddress{
			{Type: corev1.NodeInternalIP, Address: r.Network.NodeIP().String()},
			{Type: corev1.NodeHostName, Address: r.NodeName},
		},
		DaemonEndpoints: corev1.NodeDaemonEndpoints{KubeletEndpoint: corev1.DaemonEndpoint{Port: int32(kubeletPort)}},
	}
	_, err = r.Client.CoreV1().Nodes().UpdateStatus(ctx, node, metav1.UpdateOptions{})
	return err
}

// onPodChanged handles the informer's event for a new or updated pod.
func (r *Runner) onPodChanged(ctx context.Context, object any) {
	seen, ok := object.(*corev1.Pod)
	if !ok || ctx.Err() != nil {
		return
	}
	if seen.Spec.NodeName == "" {
		r.wg.Go(func() { r.bindPod(ctx, seen) })
		return
	}
	if seen.Spec.NodeName != r.NodeName {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.pods[seen.UID]; p != nil {
		p.update(seen)
		return
	}
	if seen.Status.Phase == corev1.PodSucceeded || seen.Status.Phase == corev1.PodFailed {
		return
	}
	p := newPod(r, seen)
	p.update(seen) // the pod may already be terminating
	r.pods[seen.UID] = p
	r.wg.Go(func() {
		p.run(ctx)
		r.mu.Lock()
		delete(r.pods, seen.UID)
		r.mu.Unlock()
	})
}

// onPodDeleted handles a pod that was removed from the API. If the pod is still
// running, it was force-deleted and is stopped without a grace period.
func (r *Runner) onPodDeleted(object any) {
	if tombstone, ok := object.(cache.DeletedFinalStateUnknown); ok {
		object = tombstone.Obj
	}
	gone, ok := object.(*corev1.Pod)
	if !ok {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.pods[gone.UID]; p != nil {
		p.stop(0)
	}
}

// bindPod assigns p to the node, as a scheduler would.
func (r *Runner) bindPod(ctx context.Context, p *corev1.Pod) {
	err := r.Client.CoreV1().Pods(p.Namespace).Bind(ctx, &corev1.Binding{
		ObjectMeta: metav1.ObjectMeta{Name: p.Name, UID: p.UID},
		Target:     corev1.ObjectReference{Kind: "Node", Name: r.NodeName},
	}, metav1.CreateOptions{})
	if err != nil && ctx.Err() == nil {
		// The pod may have been deleted or bound in the meantime. If not, its
		// next change triggers another attempt.
		r.Logf("binding pod %s/%s: %v", p.Namespace, p.Name, err)
	}
}

// resolvConf returns the contents of /etc/resolv.conf for the pods in
// namespace.
func (r *Runner) resolvConf(namespace string) string {
	if !r.Nameserver.IsValid() {
		return ""
	}
	return fmt.Sprintf("nameserver %s\nsearch %s.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n",
		r.Nameserver, namespace)
}

// openLog opens the log of a pod for appending.
func (r *Runner) openLog(namespace, name string) (*os.File, error) {
	file := r.LogPath(namespace, name)
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return nil, err
	}
	return os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
}

// AddImage makes an image available to new containers until remove is called.
func (r *Runner) AddImage(name string, image Image) (remove func()) {
	r.imagesMu.Lock()
	defer r.imagesMu.Unlock()
	r.Images[name] = image
	return func() {
		r.imagesMu.Lock()
		defer r.imagesMu.Unlock()
		delete(r.Images, name)
	}
}

// lookupImage returns the entry in r.Images for name.
func (r *Runner) lookupImage(name string) (Image, error) {
	r.imagesMu.Lock()
	image, ok := r.Images[name]
	r.imagesMu.Unlock()
	if !ok {
		return Image{}, fmt.Errorf("the pod runner has no image %q", name)
	}
	if len(image.Entrypoint) == 0 {
		return Image{}, errors.New("image " + name + " has no entrypoint")
	}
	return image, nil
}
