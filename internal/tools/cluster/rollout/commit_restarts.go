package rollout

import (
	"slices"
	"strings"
)

// This file restarts a waypoint by a commit, where a plan runs "kubectl rollout restart".
// route_backends.go explains why a plan does that.

// restartedAnnotation lists the Services for whose routes a commit has restarted a
// waypoint, separated by commas. istiod copies it to the pods, and so replaces them.
const restartedAnnotation = "gowaypoint.io/restarted-for"

// A committedRestart is a restart that must precede a stage.
type committedRestart struct {
	stage    int    // its index
	services string // the value of [restartedAnnotation]
	// isRecorded is true if the Gateway has that value.
	isRecorded bool
}

// takeRestart removes the restart of the waypoint w from stages, and returns it. It
// returns nil if there is none, or if istiod does not manage the pods of w.
func (sn *Snapshot) takeRestart(w waypointRef, stages []stage) *committedRestart {
	isRestart := func(s KubectlStep) bool { return s.restart != nil }
	i := slices.IndexFunc(stages, func(s stage) bool { return slices.ContainsFunc(s.commands, isRestart) })
	g := sn.findGateway(w.name)
	if i < 0 || (g != nil && g.isManualGateway()) {
		return nil
	}

	var names []string
	for _, edit := range stages[i].edits {
		addOnce(&names, "%s", edit.target.Metadata.Name)
	}
	r := &committedRestart{stage: i, services: strings.Join(names, ",")}
	r.isRecorded = g != nil && g.podSettings().PodAnnotations()[restartedAnnotation] == r.services
	stages[i].commands = slices.DeleteFunc(stages[i].commands, isRestart)

	// Until istiod has updated the Deployment, its old pods would pass for ready.
	if !r.isPending() {
		const annotations = "jsonpath={.spec.template.metadata.annotations}"
		stages[i].waits = slices.Insert(stages[i].waits, 0, KubectlStep{
			Args:        []string{"get", "deployment", w.name, "-n", w.namespace, "-o", annotations},
			RepeatUntil: &ExpectedKubectlOutput{Substring: encodeJSON(restartedAnnotation) + ":" + encodeJSON(r.services)},
		})
	}
	return r
}

// isPending reports whether r, which may be nil, still needs its commit. A record that
// precedes the canary label is from an earlier move.
func (r *committedRestart) isPending() bool { return r != nil && (r.stage > 0 || !r.isRecorded) }

// withRestartRecord returns the manifest of the Gateway o with a value for
// [restartedAnnotation]. nil removes that.
func (o *kubeObject) withRestartRecord(value any) jsonObject {
	path := []string{"metadata", "annotations"}
	if lookupPath(o.Spec.Infrastructure, "annotations") != nil { // the pods then get no others
		path = []string{"spec", "infrastructure", "annotations"}
	}
	return mergePatch(o.manifest(), nestJSONUnderPath(path, jsonObject{restartedAnnotation: value}))
}
