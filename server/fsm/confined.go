package fsm

// ConfinedGroups enables the spec field confined.
const ConfinedGroups Rules = 6
