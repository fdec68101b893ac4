"""People work at random on real nodes, and the answers about access are compared with the test's own diary.

Start reading at `test_diary`. `diary` holds the expected facts, and takes none from the product's code or log.
"""
