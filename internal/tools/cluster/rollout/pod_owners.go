package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// podTemplatePaths are the paths at which the owners of pods keep the pods'
// metadata. Operators have custom resources, but many of those have a template
// like a Deployment's.
var podTemplatePaths = [][]string{
	// Deployment, StatefulSet, DaemonSet and Argo Rollout keep it here.
	{"spec", "template", "metadata"},
	{"spec", "jobTemplate", "spec", "template", "metadata"}, // CronJob
	{"spec", "podTemplate", "metadata"},
	{"spec", "podMetadata"}, // Prometheus operator
}

// podLabelSteps returns the kubectl steps that make the given pods use
// waypoint. The steps set the istio.io/use-waypoint label in the pod template
// of each pod's owner, such as a Deployment. If waypoint is empty, they remove
// the label or restore its previous value. Pods that their owner would not replace
// are also labeled in place.
func (sn *Snapshot) podLabelSteps(
	pods []*kubeObject, waypoint string,
) (steps []KubectlStep, notes []string, err error) {
	stepOf := map[string]int{} // by owner
	for _, p := range pods {
		labels := jsonObject{useWaypointLabel: waypoint}
		meta := jsonObject{"labels": labels}
		own, named := p.Metadata.Labels[useWaypointLabel]
		_, kept := p.Metadata.Annotations[previousWaypointAnnotation]
		removeIfSet(labels, p.Metadata.Labels, waypointNamespaceLabel)
		switch {
		case waypoint == "":
			sn.restoreWaypointLabel(labels, p)
			if kept {
				meta["annotations"] = jsonObject{previousWaypointAnnotation: nil}
			}
		case named && own != waypoint && !kept:
			meta["annotations"] = jsonObject{previousWaypointAnnotation: own}
		}
		templateOwner, path, err := sn.findPodTemplate(p)
		if err != nil {
			return nil, nil, err
		}
		if templateOwner.Kind == "Job" {
			addOnce(&notes, "Job %s is left unchanged because a Job's pod template is immutable",
				templateOwner.Metadata.Name)
			continue
		}
		key := describeObject(templateOwner)
		if _, planned := stepOf[key]; !planned {
			step := patchStep(templateOwner, nestJSONUnderPath(path, meta))
			if waypoint != "" {
				step.undo = new(patchStep(templateOwner, nestJSONUnderPath(path, p.waypointMetadata())))
				step.movedPod = p
			}
			stepOf[key] = len(steps)
			steps = append(steps, step)
		}
		step := &steps[stepOf[key]]
		step.podPatches = append(step.podPatches,
			objectPatch{"Pod", p.Metadata.Namespace, p.Metadata.Name, jsonObject{"metadata": meta}})
		isTemplate := p.Status.Phase == nil
		keepsRunning := !isTemplate && p.isLive() && !p.isJobPod()
		if keepsRunning && p != templateOwner && !templateOwner.replacesPods() {
			inPlace := patchStep(p, jsonObject{"metadata": meta})
			if waypoint != "" {
				inPlace.undo = new(patchStep(p, jsonObject{"metadata": p.waypointMetadata()}))
				inPlace.movedPod = p
			}
			inPlace.target = nil // the pod has no manifest
			steps = append(steps, inPlace)
		}
	}
	return steps, notes, nil
}

// detachPods returns the steps that move pods off the waypoint w, and the steps
// that wait until they have been replaced. An empty account selects all pods.
func (sn *Snapshot) detachPods(
	w waypointRef, account string, timeout time.Duration,
) (steps, waits []KubectlStep, notes []string, err error) {
	var pods []*kubeObject
	var selectors []string
	candidates := sn.membersOf(w, account).labeled
	var unread []string
	mayHandlePods := !sn.hasGateway(w) || sn.findGateway(w.name).takes("workload")
	if mayHandlePods {
		var templates []*kubeObject
		templates, unread = sn.templatesWithoutPods()
		candidates = append(candidates, templates...)
	}
	for _, p := range candidates {
		usesWaypoint := p.Kind == "Pod" && p.isLabeledFor(w) && !p.isFinished()
		isSelected := account == "" || p.serviceAccount() == account
		if !usesWaypoint || !isSelected {
			continue
		}
		pods = append(pods, p)
		if p.Metadata.Labels[waypointNamespaceLabel] == "" {
			addOnce(&selectors, "%s=%s,!%s", useWaypointLabel, w.name, waypointNamespaceLabel)
		} else {
			addOnce(&selectors, "%s=%s,%s=%s", useWaypointLabel, w.name, waypointNamespaceLabel, w.namespace)
		}
	}
	fields := "status.phase!=Succeeded,status.phase!=Failed"
	if account != "" {
		fields += ",spec.serviceAccountName=" + account
	}
	for _, selector := range selectors {
		waits = append(waits, KubectlStep{
			Args: []string{
				"get", "pods", "-n", sn.namespaceName(), "-l", selector, "--field-selector", fields, "-o", "name",
			},
			RepeatUntil: &ExpectedKubectlOutput{
				Substring:      "pod/",
				MustNotContain: true,
				Timeout:        cmp.Or(timeout, DefaultTimeout),
				Awaited: "the pods that use waypoint " + w.String() + " to be replaced; " +
					"it keeps serving them, so run the command again when they are gone",
			},
		})
	}
	steps, notes, err = sn.podLabelSteps(pods, "")
	if restartsPods(steps) {
		notes = append(notes, "the pods will restart because the label is removed from their pod templates")
	}
	return steps, waits, append(notes, unread...), err
}

// templatesWithoutPods returns the pod that each workload without pods would
// create, and a note if some workloads could not be read.
func (sn *Snapshot) templatesWithoutPods() (pods []*kubeObject, notes []string) {
	controllers, unread := sn.readControllers()
	if err := joinUnread(unread); err != nil {
		addOnce(&notes, "not checked: workloads without pods (%s)", oneLine(err))
	}
	hasCronJobs := slices.ContainsFunc(controllers, func(c kubeObject) bool { return c.Kind == "CronJob" })
	hasPods, err := sn.controllersWithPods(hasCronJobs)
	if err != nil {
		addOnce(&notes, "not checked: whether each CronJob has pods (%s)", oneLine(err))
	}
	for _, c := range controllers {
		if c.isGatewayService() || hasPods[controllerRef{kind: c.Kind, name: c.Metadata.Name}] {
			continue
		}
		template := objectAt(c.spec, "template")
		if c.Kind == "CronJob" {
			template = objectAt(c.spec, "jobTemplate", "spec", "template")
		}
		metadata := pick(c.decode()["metadata"], "name", "namespace")
		p := newKubeObject(mergePatch(template, jsonObject{"kind": "Pod", "metadata": metadata}))
		p.Metadata.Owners = []ownerReference{{APIVersion: c.APIVersion, Kind: c.Kind, Name: c.Metadata.Name}}
		pods = append(pods, p)
	}
	return pods, notes
}

// A controllerRef names an owner of pods within a namespace.
type controllerRef struct{ kind, name string }

// controllersWithPods returns the owners of the unfinished pods, including their
// Deployments. To include CronJobs, it has to read each Job, because one that was
// started by hand can have any name. If a Job cannot be read, it returns the other
// owners and the first error.
func (sn *Snapshot) controllersWithPods(includeCronJobs bool) (map[controllerRef]bool, error) {
	hasPods := map[controllerRef]bool{}
	var firstErr error
	for _, pod := range sn.Pods {
		if pod.isFinished() || len(pod.Metadata.Owners) == 0 {
			continue
		}
		owner := pod.Metadata.Owners[0]
		ref := controllerRef{kind: owner.Kind, name: owner.Name}
		if hasPods[ref] {
			continue
		}
		hasPods[ref] = true
		switch {
		case owner.Kind == "ReplicaSet":
			hasPods[controllerRef{kind: "Deployment", name: pod.destination().Name}] = true
		case owner.Kind == "Job" && includeCronJobs:
			job, err := sn.getObject(ownerResourceName(owner), owner.Name)
			if err != nil {
				firstErr = cmp.Or(firstErr, err)
				continue
			}
			for _, o := range job.Metadata.Owners {
				hasPods[controllerRef{kind: o.Kind, name: o.Name}] = true
			}
		}
	}
	return hasPods, firstErr
}

// movePods returns the steps that send the traffic of pods to o's waypoint. At
// 0%, they move the service account's pods off that waypoint instead.
func (sn *Snapshot) movePods(
	pods []*kubeObject, o *DedicatedWaypointOptions,
) (steps []KubectlStep, notes []string, err error) {
	w := waypointRef{sn.namespaceName(), o.WaypointName}
	if o.TrafficPercent == 0 {
		steps, waits, notes, err := sn.detachPods(w, o.ServiceAccount, sn.PodWaitTimeout)
		return append(steps, waits...), notes, err
	}
	pods = slices.DeleteFunc(slices.Clone(pods), func(p *kubeObject) bool { return p.isLabeledFor(w) })
	steps, notes, err = sn.podLabelSteps(pods, o.WaypointName)
	if restartsPods(steps) {
		notes = append(notes, "the pods will restart because the label is added to their pod templates")
	}
	return steps, notes, err
}

// restartsPods reports whether one of steps, a result of [Snapshot.podLabelSteps],
// makes a controller replace any of its pods.
func restartsPods(steps []KubectlStep) bool {
	return slices.ContainsFunc(steps, func(s KubectlStep) bool {
		return s.target != nil && (s.target.replacesPods() || s.target.replacesPodsFromPartition())
	})
}

// replacesPodsFromPartition reports whether o is a StatefulSet with pods at or above
// its partition. It replaces those when their template changes.
func (o *kubeObject) replacesPodsFromPartition() bool {
	replicas, _ := o.spec["replicas"].(float64) // the API server sets the default
	return o.partition() > 0 && o.partition() < replicas
}

// partition returns how many pods the rolling update of a StatefulSet leaves alone.
func (o *kubeObject) partition() float64 {
	partition, _ := lookupPath(o.spec, "updateStrategy", "rollingUpdate", "partition").(float64)
	return partition
}

// replacesPods reports whether o, a result of [Snapshot.findPodTemplate], replaces
// all of its pods when their template changes.
func (o *kubeObject) replacesPods() bool {
	if slices.Contains([]string{"Pod", "ReplicaSet", "ReplicationController", "CronJob"}, o.Kind) {
		return false
	}
	return stringAt(o.spec, "updateStrategy", "type") != "OnDelete" && o.partition() == 0 && o.spec["paused"] != true
}

// findPodTemplate returns the object that defines the labels of pod, and the
// path to the pod metadata within it. That object is the outermost owner, or
// the pod itself if it has no owner. A change to an inner owner would be
// reverted by its controller.
func (sn *Snapshot) findPodTemplate(pod *kubeObject) (templateOwner *kubeObject, path []string, err error) {
	at := pod
	for {
		i := slices.IndexFunc(at.Metadata.Owners, func(o ownerReference) bool {
			return o.Controller || len(at.Metadata.Owners) == 1
		})
		if i < 0 {
			break
		}
		o := at.Metadata.Owners[i]
		if o.Kind == "Node" {
			return nil, nil, fmt.Errorf("Pod %s is a static pod: add the label to its manifest on the node",
				pod.Metadata.Name) //nolint:staticcheck // capitalized because Pod is a kind
		}
		if at, err = sn.getObject(ownerResourceName(o), o.Name); err != nil {
			return nil, nil, fmt.Errorf("cannot read the owner of pod %s: %w", pod.Metadata.Name, err)
		}
	}
	if at == pod {
		return pod, []string{"metadata"}, nil
	}
	// An Argo Rollout that uses a Deployment's template.
	if ref := objectAt(at.spec, "workloadRef"); ref != nil {
		at, err = sn.getObject(strings.ToLower(stringAt(ref, "kind")), stringAt(ref, "name"))
		return at, podTemplatePaths[0], err
	}
	for _, path := range podTemplatePaths {
		parent := objectAt(at.decode(), path[:len(path)-1]...)
		// Every owner has a spec, so a field directly in it must exist or be known.
		isInTemplate := len(path) > 2
		isKnownField := parent[path[len(path)-1]] != nil || strings.HasPrefix(at.APIVersion, "monitoring.coreos.com/")
		if parent != nil && (isInTemplate || isKnownField) {
			return at, path, nil
		}
	}
	return nil, nil, fmt.Errorf("cannot find the pod template of %s %s: add the label %s to its pods yourself and run the command again with --for=service",
		at.Kind, at.Metadata.Name, useWaypointLabel)
}

// ownerResourceName returns the resource name that kubectl accepts for the kind
// of o, such as Rollout.v1alpha1.argoproj.io.
func ownerResourceName(o ownerReference) string {
	if group, version, ok := strings.Cut(o.APIVersion, "/"); ok {
		return o.Kind + "." + version + "." + group
	}
	return strings.ToLower(o.Kind)
}
