package rollout

import (
	"cmp"
	"maps"
	"reflect"
)

// A restart is the replacement of a waypoint's pods.
type restart struct {
	waypoint waypointRef
	reason   string // completes "because"
	// newImage is the image that the Gateway requests instead of its current one.
	// It is nil if the image stays.
	newImage *string
}

// RestartNotes returns a note for each waypoint whose pods will be replaced because
// of steps.
func RestartNotes(steps []KubectlStep) (notes []string) {
	for _, r := range findRestarts(steps) {
		addOnce(&notes, "waypoint %s will restart because %s; that resets its streams and TCP sessions after the drain time",
			r.waypoint, r.reason)
	}
	return notes
}

// findRestarts returns the restarts that steps request, or cause by editing a Gateway.
func findRestarts(steps []KubectlStep) (all []*restart) {
	for i := range steps {
		if r := cmp.Or(steps[i].restart, steps[i].restartByIstiod()); r != nil {
			all = append(all, r)
		}
	}
	return all
}

// restartByIstiod returns nil unless istiod replaces a waypoint's pods because of s.
func (s *KubectlStep) restartByIstiod() *restart {
	g := s.target
	isManagedGateway := g != nil && g.Kind == "Gateway" && !g.isManualGateway()
	if !isManagedGateway || s.patch == nil || s.patch.mergePatch == nil {
		return nil
	}
	edited := newKubeObject(mergePatch(g.decode(), s.patch.mergePatch))
	if edited.podInputs().equal(g.podInputs()) {
		return nil
	}
	r := &restart{waypoint: waypointRef{g.namespace(), g.Metadata.Name}, reason: "its Gateway changes"}
	if image := edited.podInputs().image; image != g.podInputs().image {
		r.newImage = &image
	}
	return r
}

// podInputs is what istiod copies from a Gateway to its pod template.
type podInputs struct {
	image, revision     string
	parameters          any
	labels, annotations map[string]string
}

func (o *kubeObject) podInputs() podInputs {
	annotations := maps.Clone(o.podSettings().PodAnnotations())
	delete(annotations, lastAppliedAnnotation)
	return podInputs{
		image:       o.Metadata.Annotations[proxyImageAnnotation],
		revision:    o.Metadata.Labels[revisionLabel],
		parameters:  lookupPath(o.Spec.Infrastructure, "parametersRef"),
		labels:      o.podLabels(),
		annotations: annotations,
	}
}

func (p podInputs) equal(q podInputs) bool {
	return p.image == q.image && p.revision == q.revision && reflect.DeepEqual(p.parameters, q.parameters) &&
		maps.Equal(p.labels, q.labels) && maps.Equal(p.annotations, q.annotations)
}
