package rollout

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file notices that something has undone a command's edits while the command runs.
// A reconciler that corrects drift does that. It would win any further attempt, and a
// wait for the edit's effect would time out and blame istiod. Only the objects' fields
// are compared, so it does not matter which tool it is.

// editCheckInterval is how often the edited objects are read during a wait.
const editCheckInterval = 2 * time.Second

// An UndoneError reports that an edit was undone while a command ran.
type UndoneError struct {
	object *kubeObject
	path   []string // of the field
	got    any      // nil if the field is gone
}

func (e *UndoneError) Error() string {
	state := "has its previous value"
	if text, isText := e.got.(string); isText {
		state = fmt.Sprintf("is now %q", text)
	} else if e.got == nil {
		state = "is gone"
	}

	cause := "Something else, such as a reconciler, writes that object"
	if manager := e.object.manager(); manager != "" {
		cause = "It is managed by " + manager + ", which restores its manifest"
	}
	return fmt.Sprintf("the change to %s %s/%s was undone: its field %s %s\n%s",
		e.object.Kind, e.object.namespace(), e.object.Metadata.Name, strings.Join(e.path, "."), state, cause)
}

// affectsProtection reports whether the undone edit was for a policy, an extension or a
// Gateway. The traffic that stays at the waypoint may then lack its protection.
func (e *UndoneError) affectsProtection() bool {
	return e.object.Kind == "Gateway" || slices.Contains(e.path, "targetRefs") || slices.Contains(e.path, "targetRef")
}

// An editLog holds the edits that a command has made. A nil log checks nothing. Its
// methods must not be called concurrently.
type editLog struct {
	kubectl kubectl.Command
	objects []*editedObject
}

// An editedObject is an object as it was before its first edit, with all of its edits.
type editedObject struct {
	*kubeObject
	patches []jsonObject
}

// add records that step has run.
func (l *editLog) add(step *KubectlStep) {
	o := step.target
	if l == nil || o == nil || step.patch.mergePatch == nil {
		return
	}
	i := slices.IndexFunc(l.objects, func(e *editedObject) bool { return e.key() == o.key() })
	if i < 0 {
		i = len(l.objects)
		l.objects = append(l.objects, &editedObject{kubeObject: o})
	}
	l.objects[i].patches = append(l.objects[i].patches, step.patch.mergePatch)
}

// check returns an [UndoneError] if an object has lost an edit. It skips the objects
// that it cannot read, because the command's own steps report an outage.
func (l *editLog) check(ctx context.Context) error {
	if l == nil {
		return nil
	}
	live := l.read(ctx)
	for _, o := range l.objects {
		if live[o.key()] == nil {
			continue
		}
		if undone := o.findUndone(live[o.key()]); undone != nil {
			return undone
		}
	}
	return nil
}

// read returns the edited objects as they are now, with one call for each namespace.
func (l *editLog) read(ctx context.Context) objectSet {
	names := map[string][]string{}
	for _, o := range l.objects {
		names[o.namespace()] = append(names[o.namespace()], o.kubectlArgs()[0]+"/"+o.Metadata.Name)
	}

	live := objectSet{}
	for namespace, args := range names {
		var response jsonObject
		if l.kubectl.Get(ctx, &response, append(args, "-n", namespace, "--ignore-not-found")...) != nil {
			continue
		}
		// kubectl prints a single object without a list.
		for _, item := range append(listAt(response, "items"), response) {
			live[newKubeObject(objectAt(item)).key()] = objectAt(item)
		}
	}
	return live
}

// findUndone returns the first edited field that has another value in live, or nil.
func (o *editedObject) findUndone(live jsonObject) *UndoneError {
	original := o.decode()
	edited := original
	for _, patch := range o.patches {
		edited = mergePatch(edited, patch)
	}
	edited = newKubeObject(edited).decode() // a patch can have values of other Go types

	for _, patch := range o.patches {
		for _, path := range fieldPaths(patch) {
			was, want, got := lookupPath(original, path...), lookupPath(edited, path...), lookupPath(live, path...)
			// The API server or a webhook may add to a list, which undoes nothing.
			_, isList := want.([]any)
			wasExtended := isList && got != nil && !reflect.DeepEqual(got, was)
			if !reflect.DeepEqual(got, want) && !wasExtended {
				return &UndoneError{object: o.kubeObject, path: path, got: got}
			}
		}
	}
	return nil
}

// fieldPaths returns the sorted paths of the values that a merge patch sets or removes.
func fieldPaths(patch jsonObject) (paths [][]string) {
	for _, name := range slices.Sorted(maps.Keys(patch)) {
		inner, isObject := patch[name].(jsonObject)
		if !isObject {
			paths = append(paths, []string{name})
		}
		for _, path := range fieldPaths(inner) {
			paths = append(paths, append([]string{name}, path...))
		}
	}
	return paths
}

// during calls wait, which must edit nothing, and cancels it if an edit is undone. It
// returns the [UndoneError] if there is one, because that explains any error of wait.
func (l *editLog) during(ctx context.Context, wait func(context.Context) error) error {
	if l == nil || len(l.objects) == 0 {
		return wait(ctx)
	}

	waitCtx, cancel := context.WithCancel(ctx)
	var undone error
	var checks sync.WaitGroup
	checks.Go(func() {
		for undone == nil && sleep(waitCtx, editCheckInterval) == nil {
			undone = l.check(waitCtx)
		}
		cancel()
	})
	err := wait(waitCtx)
	cancel()
	checks.Wait()

	if undone == nil && err != nil {
		undone = l.check(ctx)
	}
	return cmp.Or(undone, err)
}
