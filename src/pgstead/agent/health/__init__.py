"""The one judgement of health: facts about a stack, and the pure rules that give its findings."""
