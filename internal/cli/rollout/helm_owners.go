package rollout

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// This file edits an object that Helm manages, and leaves its field owners as they
// were. If kubectl owned a label too, a rollback with Helm 4 would keep that label,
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
// Flux installs. Only Flux's Kustomizations take over the fields of kubectl.
func (o *kubeObject) isManagedByHelm() bool {
	return o.knownManager() == "Helm" || o.Metadata.Labels["helm.toolkit.fluxcd.io/name"] != ""
}

// A helmEdit holds the arguments of three kubectl commands. The output of read is
// the last argument of restore.
type helmEdit struct{ read, edit, restore []string }

// helmEdit returns nil unless s edits an object that Helm manages.
func (s *KubectlStep) helmEdit() *helmEdit {
	o := s.target
	if o == nil || s.patch.mergePatch == nil || !o.isManagedByHelm() || len(o.Metadata.ManagedFields) == 0 {
		return nil
	}
	helm := cmp.Or(o.Metadata.ManagedFields.Deployer(), "helm")
	return &helmEdit{
		read:    o.command("get", "-o", fmt.Sprintf(restoreOwnersTemplate, helm)),
		edit:    append(slices.Clip(s.Args), "--field-manager", editManager),
		restore: o.command("patch", "--type", "json", "-p"),
	}
}

func (e *helmEdit) shellCommand(k kubectl.Command) string {
	// With "set -e", a shell would ignore the failure of a command that && follows.
	return fmt.Sprintf(`owners=$(%s); %s; %s "$owners"`, k.CommandLine(e.read...), k.CommandLine(e.edit...), k.CommandLine(e.restore...))
}

// run returns the output of the edit. It only warns if the owners cannot be restored,
// because that must not stop a rollback.
func (e *helmEdit) run(ctx context.Context, k kubectl.Command, log io.Writer) ([]byte, error) {
	owners, ownersErr := k.Run(ctx, "", e.read...)
	output, err := k.Run(ctx, "", e.edit...)
	if err != nil {
		return nil, err
	}
	if ownersErr == nil {
		_, ownersErr = k.Run(context.WithoutCancel(ctx), "", append(slices.Clip(e.restore), string(owners))...)
	}
	if ownersErr != nil {
		fmt.Fprintf(log, "warning: kubectl now owns the edited fields, so a Helm rollback may keep them: %s\n", oneLine(ownersErr))
	}
	return output, nil
}
