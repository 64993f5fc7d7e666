package rollout

import (
	"encoding/json"
	"maps"
	"reflect"
)

// RestartNotes returns a note for each running waypoint whose pods istiod will
// replace because of steps.
func RestartNotes(steps []KubectlStep) (notes []string) {
	for i := range steps {
		if g := steps[i].target; steps[i].restartsWaypoint() {
			w := waypointRef{g.namespace(), g.Metadata.Name}
			addOnce(&notes, "waypoint %s will restart because its Gateway changes, which resets its streams and TCP sessions after the drain time", w)
		}
	}
	return notes
}

// restartsWaypoint reports whether istiod replaces a waypoint's pods because of s.
func (s *KubectlStep) restartsWaypoint() bool {
	g := s.target
	isManagedGateway := g != nil && g.Kind == "Gateway" && !g.isManualGateway()
	if !isManagedGateway || s.patch == nil {
		return false
	}
	edited := s.editedTarget()
	return edited != nil && !edited.podInputs().equal(g.podInputs())
}

// editedTarget returns the target of s after the step, or nil if s deletes it.
func (s *KubectlStep) editedTarget() *kubeObject {
	if s.patch.mergePatch == nil {
		return nil
	}
	edited := s.target.decode()
	var lastApplied jsonObject
	err := json.Unmarshal([]byte(s.target.Metadata.Annotations[lastAppliedAnnotation]), &lastApplied)
	if err == nil && s.StdinManifest != "" {
		// "kubectl apply" removes what only the previous manifest had.
		for _, field := range []string{"labels", "annotations"} {
			for name := range objectAt(lastApplied, "metadata", field) {
				delete(objectAt(edited, "metadata", field), name)
			}
		}
	}
	return newKubeObject(mergePatch(edited, s.patch.mergePatch))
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
