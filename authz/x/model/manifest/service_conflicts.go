package manifest

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"os"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// This file helps the commands to get past a Service with conflicting definitions.

// recordContent adds the object n to what [Set.HasSameContent] compares.
func (r *manifestReader) recordContent(n *documentNode, kind string) {
	h, known := r.readers[kind]
	group, _, _ := strings.Cut(n.stringField("apiVersion"), "/")
	var text []byte
	switch {
	case kind == "AuthorizationPolicy" || kind == "ConfigMap" || kind == "HelmRelease" || kind == "Application" ||
		(!known && !mesh.IsMeshGroup(group)):
		return // Policies and the MeshConfig are compared after decoding.
	case known && !h.affectsAttachment:
		workload := withKnownFields(n)
		if spec := workload.memberValue("spec"); spec.memberValue("replicas") != nil { // Scaling changes no decision.
			workload = copyNodeWithField(workload, "spec", spec.without("replicas"))
		}
		text = workload.toJSON()
	default:
		text = n.toJSON()
	}
	r.set.content[sha256.Sum256(text)] = true
}

// HasSameContent reports whether s and other have the same definitions of all
// objects that can affect a decision, including definitions that lost a conflict.
func (s *Set) HasSameContent(other *Set) bool {
	if len(s.Policies) != len(other.Policies) {
		return false
	}
	for i := range s.Policies {
		p := &s.Policies[i].Policy
		if there := other.Policy(p.Namespace, p.Name); there == nil || !SamePolicy(p, &there.Policy) {
			return false
		}
	}
	return maps.Equal(s.content, other.content) && proto.Equal(s.MeshConfig, other.MeshConfig)
}

// weighFiles returns how much is lost by excluding each file. A policy outweighs
// all other objects.
func (r *manifestReader) weighFiles() map[string]int {
	weights := map[string]int{}
	for _, d := range r.definitions {
		weights[d.File]++
	}
	for i := range r.set.Policies {
		weights[r.set.Policies[i].location.File] += len(r.definitions)
	}
	return weights
}

// chooseDefinitionStep returns the flags that leave only one of the definitions of
// a Service, or "" if there are none. It keeps the file with the most weight.
func (r *manifestReader) chooseDefinitionStep(all []*parsedService, weights map[string]int) string {
	kept := slices.MaxFunc(all, func(a, b *parsedService) int {
		return cmp.Compare(weights[a.location.File], weights[b.location.File])
	})
	var flags []string
	for _, s := range all {
		if s.agreesWith(kept) {
			continue
		}
		path := sourceFile(s.location.File)
		if _, err := os.Stat(path); err != nil || s.location.File == kept.location.File || r.inputDirOf(path) == "" {
			return ""
		}
		if flag := "--exclude " + r.pattern(path); !slices.Contains(flags, flag) {
			flags = append(flags, flag)
		}
	}
	return "to use the one at " + kept.location.String() + ", pass " + strings.Join(flags, " ")
}
