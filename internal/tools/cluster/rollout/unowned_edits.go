package rollout

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file edits an object that Helm or server-side apply manages, and leaves its field
// owners as they were. If kubectl owned a label too, a rollback would keep that label,
// but restore the targetRefs of the policies.
//
// Unlike [runKeepingOwners], it does not replace all of managedFields. istiod may
// give a Service a condition in the meantime, which it can remove only as its owner.

// editManager is the field manager of such an edit, until its owners are restored.
const editManager = "kubectl-waypoint"

// restoreOwnersTemplate prints a JSON patch that appends a manager's present entries
// to managedFields, and an empty one for editManager. The API server keeps only the
// last entry of each manager, and drops an empty one.
const restoreOwnersTemplate = `jsonpath=[{range .metadata.managedFields[?(@.manager==%q)]}` +
	appendOwner + `{@}}, {end}` +
	appendOwner + `{"{"}manager: ` + editManager + `, operation: Update, apiVersion: {.apiVersion}, fieldsType: FieldsV1}}]`

const appendOwner = `{"{"}op: add, path: /metadata/managedFields/-, value: `

// isManagedByHelm reports whether o belongs to a Helm release, including one that
// Flux installs.
func (o *kubeObject) isManagedByHelm() bool {
	return o.knownManager() == "Helm" || o.Metadata.Labels["helm.toolkit.fluxcd.io/name"] != ""
}

// An unownedEdit holds the arguments of three kubectl commands. The output of read is
// the last argument of restore.
type unownedEdit struct{ read, edit, restore []string }

// unownedEdit returns nil unless s is an edit whose fields kubectl must not own.
func (s *KubectlStep) unownedEdit() *unownedEdit {
	o := s.target
	if o == nil || s.patch.mergePatch == nil || len(o.Metadata.ManagedFields) == 0 {
		return nil
	}
	keepsOwners := o.isManagedByHelm() || (o.isAppliedServerSide() && !o.Metadata.ManagedFields.TakesOverEdits())
	// If kubectl owns the new target of a policy, a release that lacks it stops with a conflict.
	if !keepsOwners || s.retargetsPolicy() {
		return nil
	}
	deployer := cmp.Or(o.Metadata.ManagedFields.Deployer(), stringAt(o.serverSideEntry(), "manager"), "helm")
	return &unownedEdit{
		read:    o.command("get", "-o", fmt.Sprintf(restoreOwnersTemplate, deployer)),
		edit:    append(slices.Clip(s.Args), "--field-manager", editManager),
		restore: o.command("patch", "--type", "json", "-p"),
	}
}

func (e *unownedEdit) shellCommand(k kubectl.Command) string {
	// With "set -e", a shell would ignore the failure of a command that && follows.
	return fmt.Sprintf(`owners=$(%s); %s; %s "$owners"`, k.CommandLine(e.read...), k.CommandLine(e.edit...), k.CommandLine(e.restore...))
}

// run returns the output of the edit. It only warns if the owners cannot be restored,
// because that must not stop a rollback.
func (e *unownedEdit) run(ctx context.Context, k kubectl.Command, log io.Writer) ([]byte, error) {
	owners, ownersErr := k.Run(ctx, "", e.read...)
	output, err := k.Run(ctx, "", e.edit...)
	if err != nil {
		return nil, err
	}
	if ownersErr == nil {
		_, ownersErr = k.Run(context.WithoutCancel(ctx), "", append(slices.Clip(e.restore), string(owners))...)
	}
	if ownersErr != nil {
		fmt.Fprintf(log, "warning: kubectl now owns the edited fields, so a rollback may keep them: %s\n", oneLine(ownersErr))
	}
	return output, nil
}
