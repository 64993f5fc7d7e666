package manifest

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A deploymentContent summarizes the objects of a deployment.
type deploymentContent struct {
	// objects maps the objects that can affect a decision to their digests.
	objects      map[string][sha256.Size]byte
	applications map[string]bool // the Services and workloads among them
}

// recordDeployed adds the object n to the content of the current deployment.
func (r *manifestReader) recordDeployed(n *documentNode, kind string) {
	relevant := []*documentNode{n.memberValue("metadata").memberValue("labels"), n.memberValue("spec")}
	h, known := r.readers[kind]
	isWorkload := known && !h.affectsAttachment
	group, _, _ := strings.Cut(n.stringField("apiVersion"), "/")
	switch {
	case r.placement.deployment == "":
		return
	case kind == "AuthorizationPolicy": // ParseCache drops its spec, and checkDuplicate compares it.
		relevant = nil
	case isWorkload && kind != "Pod":
		pod := n.memberValue("spec").memberValue("template")
		relevant = []*documentNode{pod.memberValue("metadata"),
			pod.memberValue("spec").memberValue("serviceAccountName")}
	case !isWorkload && kind != "Service" && kind != "Namespace" && !mesh.IsMeshGroup(group):
		return
	}
	var text []byte
	for _, part := range relevant {
		if part != nil {
			text = part.appendJSON(text)
		}
	}
	c := r.deployed[r.placement.deployment]
	if c == nil {
		c = &deploymentContent{map[string][sha256.Size]byte{}, map[string]bool{}}
		r.deployed[r.placement.deployment] = c
	}
	key := kind + " " + r.namespaceOf(n) + "/" + n.memberValue("metadata").stringField("name")
	c.objects[key] = sha256.Sum256(text)
	if isWorkload || kind == "Service" {
		c.applications[key] = true
	}
	// A name prefix does not make two applications of one, because the Services of
	// both would select the pods of both.
	pods := stringMap(n.memberValue("spec").memberValue("template").memberValue("metadata").memberValue("labels"))
	if isWorkload && len(pods) > 0 {
		key = fmt.Sprint("a ", kind, " in ", r.namespaceOf(n), " with the labels ", pods)
		c.objects[key] = [sha256.Size]byte{}
		c.applications[key] = true
	}
}

// reportCompetingDeployments reports the deployments that are alternatives,
// because they define the same application and differ in what affects it.
func (r *manifestReader) reportCompetingDeployments() {
	dirs := slices.Sorted(maps.Keys(r.deployed))
	for i, first := range dirs {
		for _, second := range dirs[i+1:] {
			a, b := r.deployed[first], r.deployed[second]
			if shared := a.sharedObject(b); shared != "" && !maps.Equal(a.objects, b.objects) {
				r.errors = append(r.errors, &Error{
					SourceLocation:  SourceLocation{File: second},
					Problem:         "defines " + shared + ", and so does " + first + "; " + duplicateDefinitionHint,
					conflictingDirs: [2]string{first, second},
				})
			}
		}
	}
}

// sharedObject returns a Service or workload that both deployments define. If
// neither has any, a shared policy counts too.
func (c *deploymentContent) sharedObject(other *deploymentContent) string {
	shared := ""
	for key := range c.objects {
		_, both := other.objects[key]
		if both && (c.applications[key] ||
			(len(c.applications)+len(other.applications) == 0 && !strings.HasPrefix(key, "Namespace "))) {
			shared = max(shared, key)
		}
	}
	return shared
}
