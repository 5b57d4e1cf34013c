// Package facts answers the four questions on which every move depends. Each has one pure function:
//
//   - [ConditionOf]: what state is a resource in?
//   - [LossOf]: what would a promotion lose?
//   - [FencingOf]: how can the writer be fenced?
//   - [TakeoverBy]: can a destination take over?
//
// The planner, the operations, bulk moves and the protection status use these answers. They decide only
// which risks need an operator's approval. The table test of each function is its specification.
//
// The state machine does not use this package. It checks the safety rules independently, so that a
// wrong fact cannot create a second writer or lose a write.
package facts
