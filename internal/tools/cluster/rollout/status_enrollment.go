package rollout

import (
	"context"
	"errors"
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file checks that ztunnel handles the traffic of the pods, because only
// ztunnel sends traffic to a waypoint.

const (
	dataplaneModeLabel = mesh.LabelDataplaneMode
	// redirectionAnnotation is the annotation that istio-cni adds to the pods
	// that it enrolls in the ambient mesh.
	redirectionAnnotation   = "ambient.istio.io/redirection"
	sidecarStatusAnnotation = "sidecar.istio.io/status"
)

// checkZtunnel checks that ztunnel is ready on the nodes of the given pods.
func (r *StatusReport) checkZtunnel(ctx context.Context, k kubectl.Command, pods []*kubeObject) {
	if len(pods) == 0 {
		return
	}
	// istio-cni shows that Istio's charts are in use, even if ztunnel is gone.
	const nameLabel = "app.kubernetes.io/name"
	var found objectList
	err := k.Get(ctx, &found, "daemonsets,pods", "-A", "-l", nameLabel+" in (ztunnel,istio-cni)")
	if err == nil && len(found.Items) == 0 {
		err = errors.New("nothing has the label " + nameLabel + "=ztunnel")
	}
	if err != nil {
		r.addNotChecked("ztunnel", "ztunnel", err)
		return
	}
	ready := map[string]bool{}
	for _, o := range found.Items {
		if o.isReady() && o.Metadata.Labels[nameLabel] == "ztunnel" {
			ready[o.Spec.NodeName] = true
		}
	}
	var without []string
	for _, p := range pods {
		if !ready[p.Spec.NodeName] {
			addOnce(&without, "%s", p.Spec.NodeName)
		}
	}
	if len(without) > 0 {
		r.addCheck("ztunnel", Failed, "pods behind the waypoint are on nodes without a ready ztunnel: "+
			abbreviateNames(without), "Check it with: "+k.CommandLine("get", "daemonsets,pods", "-A", "-l", nameLabel+"=ztunnel"))
		return
	}
	r.addPassedCheck("ztunnel", "ztunnel is ready on the nodes of the pods behind the waypoint")
}

// podsOutsideAmbientMesh returns the names of the pods whose traffic ztunnel does
// not handle. One with a sidecar is in the mesh, but its requests bypass waypoints.
func (sn *Snapshot) podsOutsideAmbientMesh(pods []*kubeObject) (withSidecars, others []string) {
	for _, p := range pods {
		// The labels matter too, because the annotation stays if istio-cni is not running.
		isRedirected := p.Metadata.Annotations[redirectionAnnotation] == "enabled"
		if isRedirected && mesh.IsAmbient(p.Metadata.Labels, sn.Namespace.Metadata.Labels) {
			continue
		}
		if p.hasSidecar() {
			withSidecars = append(withSidecars, p.Metadata.Name)
		} else {
			others = append(others, p.Metadata.Name)
		}
	}
	return withSidecars, others
}

// checkAmbientEnrollment checks that the pods behind the waypoint, and the
// namespace's other pods, are in the ambient mesh.
func (r *StatusReport) checkAmbientEnrollment(sn *Snapshot, backends, clients []*kubeObject) {
	hint := "Check the pods' " + dataplaneModeLabel + " label, and that istio-cni and ztunnel run on their nodes."
	if sn.Namespace.Metadata.Labels[dataplaneModeLabel] != "ambient" {
		enrollment := labelStep(&sn.Namespace, jsonObject{dataplaneModeLabel: "ambient"})
		hint = "Enroll the namespace: " + enrollment.adviseEdit(r.kubectl)
	}
	withSidecars, outside := sn.podsOutsideAmbientMesh(backends)
	if len(outside) > 0 {
		r.addCheck("enrollment", Failed,
			"pods behind the waypoint are not in the ambient mesh, so requests can bypass its policies: "+abbreviateNames(outside), hint)
	} else if n := len(backends) - len(withSidecars); n > 0 {
		r.addPassedCheck("enrollment",
			fmt.Sprintf("pods behind the waypoint in the ambient mesh: %d of %d", n, len(backends)))
	}
	clientsWithSidecars, bypassing := sn.podsOutsideAmbientMesh(clients)
	withSidecars = append(withSidecars, clientsWithSidecars...)
	if len(withSidecars) > 0 {
		r.addCheck("enrollment", Warning, "requests from pods with sidecars bypass the waypoint and its policies: "+
			abbreviateNames(withSidecars), sidecarHint)
	}
	if len(bypassing) > 0 {
		r.addCheck("enrollment", Warning, "requests from pods outside the ambient mesh bypass the waypoint: "+
			abbreviateNames(bypassing), hint)
	}
}

const sidecarHint = "Istio injects sidecars if the Namespace has the label istio.io/rev or istio-injection, or if a pod asks for one. " +
	"Unless the pods need them, remove that label, keep the namespace in the ambient mesh, and restart the pods. " +
	"To select a waypoint's revision, put istio.io/rev on its Gateway."

func (o *kubeObject) hasSidecar() bool { return o.Metadata.Annotations[sidecarStatusAnnotation] != "" }
