package solver

// A search counts steps instead of time, so that its result is the same on every
// machine. One step is the work of evaluating one node of a formula. These are the
// approximate costs of the other operations, in that unit.
const (
	// stepsPerEdge is for following one edge of one automaton.
	stepsPerEdge = 3
	// stepsPerState is for hashing and queuing a new state of a product of automata.
	// Each automaton adds stepsPerStatePart, because the state has a part for it.
	stepsPerState     = 40
	stepsPerStatePart = 5
	// stepsPerTest is for applying one test to one value, or for adding it to a key.
	stepsPerTest = 5
	// stepsPerLookup is for finding the cached value for a set of tests.
	stepsPerLookup = 20
	// stepsPerRefutation is for comparing the prefixes of a node's tests.
	stepsPerRefutation = 3
	// stepsPerAssumption is for recording an assumption, and for retracting it later.
	stepsPerAssumption = 10
	// stepsPerBlame is for marking an assumption as a cause of a conflict.
	stepsPerBlame = 5
	// partsPerStep is the number of parts of a disjunction that one step skips.
	partsPerStep = 4
)

// Each search is granted stepsPerNode for each node, which lets it intersect the
// patterns of every rule a few times. After an error there will be no proof, and only
// easy examples are worth finding, so the grant is stepsPerNodeAfterError.
const (
	stepsPerNode           = 3000
	stepsPerNodeAfterError = 60
)
