package fsm

// ConfinedGroups enables the spec field confined.
const ConfinedGroups FeatureVersion = 6
