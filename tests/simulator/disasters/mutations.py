def judge_all() -> int:
    return 0
